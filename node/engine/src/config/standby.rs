//! The `standby-*` settings, with which a node connects to the other cluster of its pair.

use super::{Config, Key, Value};
use std::path::Path;

/// A host, without the brackets of an IPv6 address, and perhaps a port.
type Endpoint<'a> = (&'a str, Option<u16>);

fn read_endpoint(text: &str) -> Option<Endpoint<'_>> {
    let (host, port) = match text.strip_prefix('[') {
        Some(bracketed) => bracketed.split_once(']')?,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let port = if port.is_empty() { None } else { Some(port.strip_prefix(':')?.parse().ok()?) };
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:%".contains(&byte);
    (!host.is_empty() && host.bytes().all(is_valid)).then_some((host, port))
}

fn read_pair(pair: &str) -> Option<(Endpoint<'_>, Endpoint<'_>)> {
    let (from, to) = pair.split_once('=')?;
    Some((read_endpoint(from)?, read_endpoint(to)?))
}

fn pairs_in(map: &str) -> impl Iterator<Item = &str> {
    map.split([' ', ',']).filter(|pair| !pair.is_empty())
}

/// Validates `standby-address-map`.
pub(super) fn check_address_map(text: &str) -> Result<String, String> {
    if pairs_in(text).any(|pair| read_pair(pair).is_none()) {
        return Err("argument must be pairs FROM=TO, in which each side is HOST or HOST:PORT".into());
    }
    Ok(Vec::from_iter(pairs_in(text)).join(" "))
}

/// Validates `standby-user`.
pub(super) fn check_user(text: &str) -> Result<String, String> {
    if text.chars().any(|letter| letter.is_whitespace() || letter.is_control()) {
        return Err("argument must be a user name, without spaces or control characters".into());
    }
    Ok(text.into())
}

/// Returns where `map` sends `address`. A pair for the host and the port wins over one for the host alone.
fn mapped(map: &str, address: &str) -> Option<String> {
    let (host, port) = address.rsplit_once(':')?;
    let (host, port) = (host.trim_matches(['[', ']']), port.parse::<u16>().ok()?);
    let find = |wanted| pairs_in(map).filter_map(read_pair).find(|(from, _)| *from == (host, wanted));
    let (_, (to_host, to_port)) = find(Some(port)).or_else(|| find(None))?;
    let port = to_port.unwrap_or(port);
    Some(if to_host.contains(':') { format!("[{to_host}]:{port}") } else { format!("{to_host}:{port}") })
}

impl Config {
    /// Returns the address to connect to for a node of the other cluster that announces `address`.
    #[must_use]
    pub fn standby_address(&self, address: &str) -> String {
        mapped(&self.text(Key::StandbyAddressMap), address).unwrap_or_else(|| address.to_owned())
    }

    /// Checks a value that CONFIG SET gives to `standby-password-file`. The node sends that file's contents to an
    /// address which CONFIG SET can change too, so a client must not choose any file, such as the cluster secret.
    pub(super) fn check_standby_password_file(&self, value: &Value) -> Result<(), String> {
        let path = Key::StandbyPasswordFile.row().kind.show(value);
        let name = Path::new(&path).file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if path.is_empty() || name.contains("standby") || path == *self.text(Key::StandbyPasswordFile) {
            return Ok(());
        }
        Err("the file's contents are sent to another server, so at run time its name must contain 'standby': \
             rename the file, or name it in the node's configuration"
            .into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_map_prefers_the_pair_with_the_port_and_keeps_a_port_that_it_does_not_name() {
        let map = check_address_map("a=b, a:1=c:2  [::1]=d:3 e=[::2]").expect("valid");
        assert_eq!(map, "a=b a:1=c:2 [::1]=d:3 e=[::2]");
        for (address, to) in [("a:1", "c:2"), ("a:7", "b:7"), ("[::1]:7", "d:3"), ("e:7", "[::2]:7")] {
            assert_eq!(mapped(&map, address).as_deref(), Some(to));
        }
        for unmapped in ["b:1", "aa:1", "a", ""] {
            assert_eq!(mapped(&map, unmapped), None);
        }
    }

    #[test]
    fn malformed_address_maps_and_users_are_refused() {
        for wrong in ["a", "a=", "=b", "a=b=c", "a:x=b", "a=b:70000", "::1=b", "[::1=b", "a=b\nc=d"] {
            assert!(check_address_map(wrong).is_err(), "{wrong}");
        }
        assert!(check_user("a b").is_err() && check_user("link").is_ok());
    }

    #[test]
    fn config_set_cannot_make_the_node_send_another_file_as_its_password() {
        let flags = [("standby-password-file".to_owned(), "/run/link".to_owned())];
        let config = crate::config::load::load(None, |_| None, flags).expect("any name at startup");
        let may_set = |path: &str| config.plan(&[(&b"standby-password-file"[..], path.as_bytes())]).is_ok();
        assert_eq!(["", "/run/link", "/run/standby-password"].map(may_set), [true; 3]);
        assert_eq!(["/run/secret", "/standby/secret", "/standby/.."].map(may_set), [false; 3]);
    }
}
