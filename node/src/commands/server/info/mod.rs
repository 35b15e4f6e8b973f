//! INFO: reports the node's state in sections of `field:value` lines.
//!
//! [`facts`] collects all values at one instant, and [`text`] formats them. The fields are those that
//! redis_exporter, redis-py and redis-cli read. A Redis field is omitted if Capstan has no meaningful value
//! for it.

pub(crate) mod facts;
pub(crate) mod replication;
pub(crate) mod text;

/// A section of INFO. The variants are in output order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Server,
    Clients,
    Memory,
    Persistence,
    Stats,
    Replication,
    Cpu,
    Modules,
    Commandstats,
    Errorstats,
    Latencystats,
    Cluster,
    Keyspace,
}

impl Section {
    /// All sections, in output order.
    pub(crate) const ALL: [Self; 13] = [
        Self::Server,
        Self::Clients,
        Self::Memory,
        Self::Persistence,
        Self::Stats,
        Self::Replication,
        Self::Cpu,
        Self::Modules,
        Self::Commandstats,
        Self::Errorstats,
        Self::Latencystats,
        Self::Cluster,
        Self::Keyspace,
    ];

    /// Returns the section's heading, which is also its case-insensitive name in INFO's arguments.
    #[must_use]
    pub(crate) const fn heading(self) -> &'static str {
        match self {
            Self::Server => "Server",
            Self::Clients => "Clients",
            Self::Memory => "Memory",
            Self::Persistence => "Persistence",
            Self::Stats => "Stats",
            Self::Replication => "Replication",
            Self::Cpu => "CPU",
            Self::Modules => "Modules",
            Self::Commandstats => "Commandstats",
            Self::Errorstats => "Errorstats",
            Self::Latencystats => "Latencystats",
            Self::Cluster => "Cluster",
            Self::Keyspace => "Keyspace",
        }
    }

    /// Returns whether INFO without arguments includes this section.
    #[must_use]
    pub(crate) const fn is_default(self) -> bool {
        !matches!(self, Self::Commandstats | Self::Latencystats)
    }
}

/// Returns the sections that the arguments `names` select, in output order. Unknown names are ignored.
#[must_use]
pub(crate) fn wanted<'a>(names: impl ExactSizeIterator<Item = &'a [u8]>) -> Vec<Section> {
    if names.len() == 0 {
        return Section::ALL.into_iter().filter(|section| section.is_default()).collect();
    }
    let names: Vec<&[u8]> = names.collect();
    let asked = |word: &str| names.iter().any(|name| name.eq_ignore_ascii_case(word.as_bytes()));
    let is_wanted = |section: &Section| {
        asked(section.heading())
            || asked("default") && section.is_default()
            || asked("everything")
            || asked("all")
    };
    Section::ALL.into_iter().filter(is_wanted).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_are_chosen_as_redis_chooses_them() {
        let ask =
            |names: &[&str]| wanted(names.iter().map(|name| name.as_bytes()).collect::<Vec<_>>().into_iter());
        assert_eq!(ask(&["CPU", "server", "nonsense"]), [Section::Server, Section::Cpu]);
        assert_eq!(ask(&["everything"]), Section::ALL);
        assert!(!ask(&[]).contains(&Section::Commandstats) && ask(&[]).contains(&Section::Keyspace));
        assert_eq!(ask(&["all"]), Section::ALL);
        assert_eq!(ask(&["default"]), ask(&[]));
        assert!(ask(&["nonsense"]).is_empty());
    }
}
