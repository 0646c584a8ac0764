//! A relay listens at a member's peer URL, and forwards connections to the port on which the member really listens.
use detcd_tests::support::{cluster::Member, free_port};
use std::{
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

/// An action that the relay applies to connections whose first request is for a given path.
#[derive(Clone)]
pub enum Rule {
    Refuse,
    /// Each part of the response is delayed by this time.
    Delay(Duration),
}

#[derive(Clone, Default)]
pub struct Relay {
    rules: Arc<Mutex<Vec<(String, Rule)>>>,
    /// All bytes that callers have sent through the relay.
    requests: Arc<Mutex<Vec<u8>>>,
}

impl Relay {
    /// Puts a relay in front of a member that is not running yet. The relay lasts as long as this process.
    pub fn before(member: &mut Member) -> Relay {
        let target = free_port();
        member.set("listen-peer-urls", &format!("http://{target}"));
        let listener = TcpListener::bind(member.address.peer).expect("the port is reserved");
        let relay = Relay::default();
        let own = relay.clone();
        thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                let own = own.clone();
                thread::spawn(move || own.pass_on(caller, target));
            }
        });
        relay
    }

    /// Adds a rule, which applies only to new connections.
    pub fn add(&self, path: String, rule: Rule) {
        self.rules.lock().unwrap().push((path, rule));
    }

    pub fn has_passed_on(&self, bytes: &[u8]) -> bool {
        self.requests.lock().unwrap().windows(bytes.len()).any(|part| part == bytes)
    }

    fn pass_on(self, caller: TcpStream, target: SocketAddr) -> io::Result<()> {
        let mut head = [0; 256];
        let len = caller.peek(&mut head)?;
        let head = String::from_utf8_lossy(&head[..len]);
        let rule =
            self.rules.lock().unwrap().iter().find(|(path, _)| head.contains(path)).map(|(_, rule)| rule.clone());
        let delay = match rule {
            Some(Rule::Refuse) => return Ok(()),
            Some(Rule::Delay(delay)) => delay,
            None => Duration::ZERO,
        };
        let member = TcpStream::connect(target)?;
        let [from, to] = [member.try_clone()?, caller.try_clone()?];
        thread::spawn(move || copy(from, to, |_| thread::sleep(delay)));
        copy(caller, member, |bytes| self.requests.lock().unwrap().extend(bytes))
    }
}

fn copy(mut from: TcpStream, mut to: TcpStream, before: impl Fn(&[u8])) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    to.set_nodelay(true)?;
    while let Ok(len @ 1..) = from.read(&mut buffer) {
        before(&buffer[..len]);
        to.write_all(&buffer[..len])?;
    }
    to.shutdown(Shutdown::Both)
}
