//! The columns ZONE and HOST in a table of servers.

use crate::output;

/// Prints a table whose `rows` each come with a server's zone and physical host. Each of the two gets a
/// column before the one at index `position`, if any server has such a label.
pub(super) fn table(header: &[&'static str], position: usize, mut rows: Vec<(Vec<String>, [String; 2])>) {
    let mut header = header.to_vec();
    for (index, name) in [(1, "HOST"), (0, "ZONE")] {
        if rows.iter().all(|(_, labels)| labels[index].is_empty()) {
            continue;
        }
        header.insert(position, name);
        for (cells, labels) in &mut rows {
            let label = std::mem::take(&mut labels[index]);
            cells.insert(position, if label.is_empty() { "-".to_owned() } else { label });
        }
    }
    output::table(&header, rows.into_iter().map(|(cells, _)| cells));
}
