//! `capstan settings nodes`, and `capstan settings get` for a setting that each node has.

use super::survey::{Group, Selection, Setting, Survey, readable};
use crate::admin::inspect::{MissedNode, missed_lines, nodes_of};
use crate::admin::stale::{self, Stale};
use crate::args::options::AdminOptions;
use crate::output::{self, Ended, counted};
use capstan_node::config::Row;
use capstan_proto::settings::ClusterSetting;
use serde::Serialize;

/// The maximum number of values of one setting in a table of several settings.
const VALUES_MAX: usize = 8;

#[derive(Serialize)]
struct OneSetting<'a> {
    #[serde(flatten)]
    setting: &'a Setting,
    missed: &'a [MissedNode],
}

/// Prints the settings of `selection` side by side.
pub(super) async fn list(
    options: &AdminOptions,
    selection: Selection<'_>,
    shard: Option<&str>,
) -> Result<Ended, Ended> {
    let (survey, stale) = gather(options, selection, shard).await?;
    if options.json {
        stale::json(&survey, stale);
    } else if !survey.settings.is_empty() {
        print_table(&survey);
    } else if survey.missed.len() < survey.nodes {
        output::line(match selection {
            Selection::Matching(name) if ClusterSetting::find(name).is_some() => {
                format!("{name} is cluster-wide: `capstan settings get {name}` shows it")
            }
            Selection::Matching(pattern) => format!("no setting of the nodes matches '{pattern}'"),
            Selection::Notable | Selection::All => {
                "the nodes have the default settings; --all lists them".to_owned()
            }
        });
    }
    require_all(&survey)
}

/// Prints the value on which the nodes agree, or else a table of their values.
pub(super) async fn get(options: &AdminOptions, row: &Row, shard: Option<&str>) -> Result<Ended, Ended> {
    let (survey, stale) = gather(options, Selection::Matching(row.name), shard).await?;
    let Some(setting) = survey.settings.first() else {
        require_all(&survey)?;
        return Err(Ended::refused(format!("the release of the nodes has no setting '{}'", row.name)));
    };
    match &setting.value {
        _ if options.json => stale::json(OneSetting { setting, missed: &survey.missed }, stale),
        Some(value) if output::on_a_terminal() => output::line(readable(row.name, value)),
        // No unit, so that scripts can compute with the value.
        Some(value) => output::line(value),
        None => print_table(&survey),
    }
    require_all(&survey)
}

async fn gather(
    options: &AdminOptions,
    selection: Selection<'_>,
    shard: Option<&str>,
) -> Result<(Survey, Option<Stale>), Ended> {
    let mut client = stale::connect(options)?;
    let view = stale::view(&mut client).await?;
    let nodes = nodes_of(&view, shard).map_err(Ended::refused)?;
    Ok((Survey::gather(&client.inspector().await?, &view, nodes, selection).await, view.stale))
}

fn print_table(survey: &Survey) {
    let values_max = if survey.settings.len() == 1 { usize::MAX } else { VALUES_MAX };
    let mut rows = Vec::new();
    for Setting { name, default, values, .. } in &survey.settings {
        let default = default.map_or_else(|| "-".to_owned(), |default| readable(name, default));
        let cells = |group: &Group| {
            vec![name.clone(), readable(name, &group.value), default.clone(), group.listed(survey.nodes)]
        };
        rows.extend(values.iter().take(values_max).map(cells));
        if values.len() > values_max {
            let more = counted((values.len() - values_max) as u64, "more value");
            rows.push(vec![
                name.clone(),
                "...".to_owned(),
                default,
                format!("{more}: `capstan settings get {name}`"),
            ]);
        }
    }
    output::table(&["SETTING", "VALUE", "DEFAULT", "NODES"], rows);
}

/// Fails if a node is missing from `survey`.
fn require_all(survey: &Survey) -> Result<Ended, Ended> {
    if survey.missed.is_empty() {
        return Ok(Ended::Success);
    }
    let count = counted(survey.missed.len() as u64, "node");
    Err(Ended::refused(format!("the settings of {count} are unknown:{}", missed_lines(&survey.missed))))
}
