//! Where a server runs, and so with which other servers it is likely to fail.

use super::NodeRow;
use crate::rpc::v1;

/// The labels that an operator gives a data node or a meta server. Each is empty if it is not set.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Location {
    pub zone: String,
    /// The physical host, for a server whose address does not identify it, such as one in a container.
    pub host: String,
}

impl Location {
    /// The maximum length of a label, in bytes.
    pub const LABEL_MAX: usize = 255;

    /// Returns `text` if it is a valid label. The error describes the valid ones.
    pub fn check_label(text: &str) -> Result<String, String> {
        match text.len() <= Self::LABEL_MAX && !text.contains(char::is_control) {
            true => Ok(text.to_owned()),
            false => Err(format!("at most {} bytes are allowed, and no control character", Self::LABEL_MAX)),
        }
    }

    /// Converts the labels to their message, which is absent if there are none.
    #[must_use]
    pub fn to_wire(&self) -> Option<v1::Location> {
        (*self != Self::default()).then(|| v1::Location { zone: self.zone.clone(), host: self.host.clone() })
    }

    #[must_use]
    pub fn from_wire(wire: Option<v1::Location>) -> Self {
        let v1::Location { zone, host } = wire.unwrap_or_default();
        Self { zone, host }
    }

    /// Returns the failure domain of a server with these labels, whose address has the host `announced`.
    #[must_use]
    pub fn domain<'a>(&'a self, announced: &'a str) -> FailureDomain<'a> {
        FailureDomain { zone: &self.zone, host: if self.host.is_empty() { announced } else { &self.host } }
    }

    /// Like [`Self::domain`], for a server at `HOST:PORT`.
    #[must_use]
    pub fn domain_at<'a>(&'a self, address: &'a str) -> FailureDomain<'a> {
        self.domain(address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']))
    }
}

/// The zone and the host of a server. All servers without a zone count as being in one zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FailureDomain<'a> {
    pub zone: &'a str,
    pub host: &'a str,
}

/// How far apart two servers are. A greater distance is safer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Distance {
    SameHost,
    SameZone,
    OtherZone,
}

impl FailureDomain<'_> {
    /// Returns the distance to `other`. Servers on one host fail together, whatever zones they name.
    #[must_use]
    pub fn distance(self, other: FailureDomain<'_>) -> Distance {
        match (self.host == other.host, self.zone == other.zone) {
            (true, _) => Distance::SameHost,
            (false, true) => Distance::SameZone,
            (false, false) => Distance::OtherZone,
        }
    }
}

impl NodeRow {
    /// Returns the node's zone and host.
    #[must_use]
    pub fn domain(&self) -> FailureDomain<'_> {
        self.addresses.location.domain(self.machine())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_label_takes_the_place_of_the_address() {
        let (plain, labelled) = (Location::default(), Location { zone: "a".into(), host: "rack-1".into() });
        assert_eq!(plain.domain_at("[fd00::1]:7050"), FailureDomain { zone: "", host: "fd00::1" });
        assert_eq!(labelled.domain("10.0.0.1").distance(labelled.domain("10.0.0.2")), Distance::SameHost);
        assert_eq!(plain.domain("10.0.0.1").distance(plain.domain("10.0.0.2")), Distance::SameZone);
        assert_eq!(plain.domain("10.0.0.1").distance(labelled.domain("10.0.0.1")), Distance::OtherZone);
    }

    #[test]
    fn label_is_any_short_text_without_control_characters() {
        assert!(["", "eu-west-1a", "Zürich 2"].iter().all(|text| Location::check_label(text).is_ok()));
        assert!(
            ["a\r\nb", "\u{1b}[2J", &"x".repeat(256)].iter().all(|text| Location::check_label(text).is_err())
        );
    }
}
