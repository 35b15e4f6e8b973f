//! How a setting is described in `--help` and in the reference: its values, its unit and its default.

use super::{Key, Kind, Mutability, Row, Scope};

/// The largest upper bound of a setting that the help shows. A larger bound is just the limit of the integer
/// type.
const MAX_SHOWN: i64 = i32::MAX as i64 - 1;
/// The longest list of choices that serves as a placeholder. A longer one follows the description.
const PLACEHOLDER_LEN_MAX: usize = 30;

impl Row {
    /// Returns the placeholder for the setting's value in `--help`: its choices or its unit.
    #[must_use]
    pub fn value_name(&self) -> String {
        let unit = match self.unit {
            "us" => "MICROSECONDS",
            "ms" => "MILLISECONDS",
            "s" => "SECONDS",
            "min" => "MINUTES",
            "bytes" => "BYTES",
            "percent" => "PERCENT",
            _ => "NUMBER",
        };
        match self.kind {
            Kind::YesNo => "yes|no".to_owned(),
            Kind::Choice { .. } if self.has_many_choices() => "NAME".to_owned(),
            Kind::Choice { taken, .. } => taken.join("|"),
            Kind::Fixed(_) => self.default.to_owned(),
            Kind::Int { .. } | Kind::PowerOfTwo { .. } | Kind::Floored { .. } => unit.to_owned(),
            Kind::Memory { .. } | Kind::Maxmemory => "BYTES".to_owned(),
            Kind::Secret if self.key == Key::RenameCommand => "COMMAND NEW-NAME".to_owned(),
            Kind::Secret if self.key == Key::Role => "NAME RULES".to_owned(),
            Kind::Secret => "PASSWORD".to_owned(),
            Kind::Text | Kind::Checked(_) | Kind::OutputLimits => {
                let named = [
                    (Key::AnnouncedRedisVersion, "X.Y.Z"),
                    (Key::Dir, "DIR"),
                    (Key::Meta, "HOST:PORT,..."),
                    (Key::Dbfilename, "FILE"),
                    (Key::SecretFile, "FILE"),
                    (Key::StandbyUser, "USER"),
                    (Key::StandbyPasswordFile, "FILE"),
                    (Key::StandbyTlsCaCertFile, "FILE"),
                    (Key::StandbyTlsCertFile, "FILE"),
                    (Key::StandbyTlsKeyFile, "FILE"),
                    (Key::StandbyAddressMap, "FROM=TO,..."),
                    (Key::Logfile, "FILE"),
                    (Key::Pidfile, "FILE"),
                    (Key::Unixsocket, "FILE"),
                ];
                named.iter().find(|(key, _)| *key == self.key).map_or("TEXT", |(_, name)| name).to_owned()
            }
        }
    }

    /// Returns whether the setting's choices are too long to serve as the placeholder of its value.
    fn has_many_choices(&self) -> bool {
        matches!(self.kind, Kind::Choice { taken, .. } if taken.join("|").len() > PLACEHOLDER_LEN_MAX)
    }

    /// Describes the accepted values.
    #[must_use]
    pub fn values(&self) -> String {
        let range = |min: i64, max: i64, unit: &str| {
            let unit = if unit.is_empty() { String::new() } else { format!(" {unit}") };
            match (min < -1, max > MAX_SHOWN) {
                (true, _) => "an integer".to_owned(),
                (false, true) => format!("{min}{unit} or more"),
                (false, false) => format!("{min} to {max}{unit}"),
            }
        };
        match self.kind {
            Kind::YesNo => "yes, no".to_owned(),
            Kind::Choice { taken, .. } => taken.join(", "),
            Kind::Fixed(_) => format!("only {}", self.default),
            Kind::Int { min, max } => range(min, max, self.unit),
            Kind::Floored { floor, max } => {
                format!("{}; less is raised to {floor}", range(floor, max, self.unit))
            }
            Kind::PowerOfTwo { max } => format!("a power of two up to {max}"),
            Kind::Memory { min, max } => range(min, max, "bytes"),
            Kind::Maxmemory => "0 bytes or more, or 1% to 100%".to_owned(),
            Kind::Text | Kind::Secret | Kind::Checked(_) | Kind::OutputLimits => "text".to_owned(),
        }
    }

    /// Returns the help text of the setting's flag.
    #[must_use]
    pub fn help(&self) -> String {
        let mut help = self.about.to_owned();
        if self.has_many_choices() {
            help.push_str(&format!(" [possible values: {}]", self.values()));
        }
        if self.scope == Scope::Cluster && self.when == Mutability::Running {
            help.push_str(" [cluster-wide]");
        }
        if self.key == Key::Appendonly {
            help.push_str(" [default if standalone: no]");
        } else if !self.default.is_empty() {
            help.push_str(&format!(" [default: {}]", super::units::with_unit(self.name, self.default)));
        }
        help
    }
}
