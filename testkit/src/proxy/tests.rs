//! Cuts and delays between real sockets.

use super::*;
use capstan_proto::env::{Clock, RealClock};

#[test]
fn cut_link_buffers_bytes_and_delivers_them_after_healing() {
    let target = TcpListener::bind("127.0.0.1:0").expect("loopback");
    let front = crate::ports::local(crate::ports::free_port().expect("a free port"));
    let cuts = Arc::new(Cuts::default());
    cuts.name(std::process::id(), 7);
    relay(&cuts, Front::Meta, front, target.local_addr().expect("bound")).expect("a relay");
    let mut near = TcpStream::connect(front).expect("it listens");
    let (mut far, _) = target.accept().expect("it is relayed");
    near.write_all(b"a").expect("sent");
    let mut byte = [0];
    far.read_exact(&mut byte).expect("it arrives");
    cuts.cut(Link::Meta(7));
    far.set_read_timeout(Some(Duration::from_millis(200))).expect("a socket");
    near.write_all(b"b").expect("sent");
    assert!(far.read_exact(&mut byte).is_err(), "it passed the cut");
    cuts.mend();
    far.set_read_timeout(None).expect("a socket");
    far.read_exact(&mut byte).expect("it arrives after all");
    assert_eq!(&byte, b"b");
}

/// Returns both ends of a connection from server 1 to server 2.
fn connected(cuts: &Arc<Cuts>) -> (TcpStream, TcpStream) {
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let front = relay_for(cuts, 1, Front::Server(2), target.local_addr().unwrap()).unwrap();
    (TcpStream::connect(front).unwrap(), target.accept().unwrap().0)
}

#[test]
fn a_one_way_cut_lets_the_other_direction_through() {
    let cuts = Arc::new(Cuts::default());
    let (mut one, mut two) = connected(&cuts);
    cuts.cut(Link::OneWay { from: 2, to: 1 });
    two.write_all(b"a").unwrap();
    one.write_all(b"b").unwrap();
    two.read_exact(&mut [0]).unwrap();
    one.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    assert!(one.read_exact(&mut [0]).is_err(), "it passed the cut");
    cuts.mend();
    one.set_read_timeout(None).unwrap();
    one.read_exact(&mut [0]).unwrap();
}

#[test]
fn the_output_of_a_delayed_server_arrives_late() {
    let cuts = Arc::new(Cuts::default());
    let (mut one, mut two) = connected(&cuts);
    let delay = Duration::from_millis(50);
    cuts.set_delay(Some((1, delay)));
    let sent = RealClock.boot();
    one.write_all(b"a").unwrap();
    two.read_exact(&mut [0]).unwrap();
    assert!(RealClock.boot().since(sent) >= delay);
}

#[test]
fn the_owner_of_a_connection_is_found_by_its_ports() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let ports = (stream.local_addr().unwrap().port(), stream.peer_addr().unwrap().port());
    let socket = sockets::inode(ports).unwrap();
    assert_eq!(sockets::owner(socket, &BTreeMap::from([(std::process::id(), 7)])), Some(7));
    assert_eq!(sockets::owner(socket, &BTreeMap::new()), None);
}

#[test]
fn a_dialler_is_found_if_its_process_is_named_after_a_failed_lookup() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let socket = sockets::inode((listener.local_addr().unwrap().port(), 0)).ok();
    let carried = RelayedConnection {
        front: Front::Meta,
        dialler: Mutex::new(Dialler::Unknown { socket, namings: 0 }),
    };
    let cuts = Cuts::default();
    cuts.name(u32::MAX, 6);
    assert_eq!(carried.dialler(&cuts), None);
    cuts.name(std::process::id(), 7);
    assert_eq!(carried.dialler(&cuts), Some(7));
}
