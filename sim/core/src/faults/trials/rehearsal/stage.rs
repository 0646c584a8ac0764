//! The machines on which one script is played.
use std::{path::Path, time::Duration};

use detcd_node::{
    config::{AuthConfig, Config, InitialMember},
    upkeep::{move_check, move_check::Finding},
};

use super::{
    directory,
    flag::Flag,
    script::{Action, MoveCheck, Script, Step},
};
use crate::{
    faults::trials::{
        damage,
        damage::{DB, LOG, MEMBER_DIR, SNAPSHOTS},
        drill,
        drill::PATIENCE,
    },
    history::NodeNumber,
    world::{
        addresses::{node_ip, peer_url},
        cluster::BCRYPT_COST,
        disk::{FaultSpan, Image, IoKind, Paths},
        executor::SimTime,
        isolated::{IsolatedMachine, IsolatedNet},
        seed::{Draw, Seed},
    },
};

/// How often a step that waits looks at the members.
const POLL: Duration = Duration::from_millis(2);
/// Of more keys, only the number is told.
const KEYS_TOLD_MAX: usize = 8;
/// The machine on which `check-move` runs.
const CHECKING: NodeNumber = NodeNumber(9);

pub struct Stage {
    net: IsolatedNet,
    members: Vec<Member>,
    draw: Draw,
    token: String,
}

struct Member {
    machine: IsolatedMachine,
    config: Config,
    /// Of its files before its last start.
    fingerprint: u64,
    copy: Option<Image>,
}

impl Stage {
    /// Writes the directories, and starts all members.
    pub async fn new(script: &Script, seed: Seed) -> Stage {
        let net = IsolatedNet::new(seed.child("isolated", 0));
        let ids: Vec<_> = (1..=1 + script.others.len() as i64).collect();
        let mut members = Vec::new();
        let files = || [&script.files].into_iter().chain(&script.others);
        for (id, changes) in ids.iter().zip(files()) {
            let number = NodeNumber(*id as usize);
            let machine = net.machine(number, node_ip(number.0));
            directory::write(machine.disk(), *id, &ids, changes).await;
            if script.confirmed {
                directory::confirm(machine.disk(), *id).await;
            }
            members.push(Member { machine, config: config(number, &script.flags), fingerprint: 0, copy: None });
        }
        for (member, _) in members.iter_mut().zip(files()).filter(|(_, changes)| !changes.starts_later) {
            member.start().await;
        }
        Stage { net, members, draw: seed.draws(), token: String::new() }
    }

    /// Returns what the step tells, with a remark before it if it took the wrong time.
    pub async fn play(&mut self, step: &Step) -> String {
        let number = NodeNumber(step.on.unwrap_or(1));
        let begun = SimTime::current().now();
        let told = match &step.act {
            Some(action) => self.act(number, action).await,
            None => self.exchange(number, step).await,
        };
        let took = (SimTime::current().now() - begun).as_millis() as u64;
        match step.takes_ms {
            Some([least, most]) if !(least..=most).contains(&took) => {
                format!("after {took} ms, not {least} to {most}: {told}")
            }
            _ => told,
        }
    }

    pub async fn act(&mut self, number: NodeNumber, action: &Action) -> String {
        let member = &mut self.members[number.0 - 1];
        let disk = member.machine.disk();
        match action {
            Action::Stop => drill::stop(&mut member.machine).await,
            Action::PowerOff => member.machine.power_off(),
            Action::Start(flags) => {
                member.config = config(number, flags);
                member.start().await;
            }
            Action::Disturb => return drill::disturb(&mut member.machine, &member.config, &mut self.draw).await,
            Action::Look => return self.look(number).await,
            Action::WaitMs(time) => self.wait(Duration::from_millis(*time), |_| false).await,
            Action::Damage(text) => {
                let offset = member.find_in_db(text).expect("the text that is to be damaged exists");
                disk.flip_bit(Path::new(DB), offset as u64, 0).expect("it is durable");
            }
            Action::FailPath(end) => {
                for io in [IoKind::Read, IoKind::Write, IoKind::Sync, IoKind::Entry] {
                    let end = end.clone();
                    disk.fail_io(io, FaultSpan::Next(u64::MAX), Paths::that(move |path| path.ends_with(&end)));
                }
            }
            Action::StallMs(time) => disk.stall(SimTime::current().now() + Duration::from_millis(*time)),
            Action::Create(name) => damage::write(disk, &Path::new(MEMBER_DIR).join(name), Vec::new()).await,
            Action::Copy => member.copy = Some(disk.image()),
            Action::PutBack => disk.restore(member.copy.as_ref().expect("an earlier step has made a copy")),
            Action::CountStarts(starts) => directory::count_starts(disk, *starts).await,
            Action::List => return member.list(),
            Action::Count => return member.count(),
            Action::FindInDb(text) => return member.find_in_db(text).map_or("missing", |_| "found").to_owned(),
            Action::CheckMove(check) => return self.check_move(number, check).await,
        }
        String::new()
    }

    async fn exchange(&mut self, number: NodeNumber, step: &Step) -> String {
        let mut exchange = step.exchange.clone();
        exchange.headers.values_mut().for_each(|value| *value = value.replace("$TOKEN", &self.token));
        let url = format!("http://{}:{}", node_ip(number.0), step.port.unwrap_or(2379));
        let Some(told) = exchange.make(&*self.net.client, &url, PATIENCE).await else { return "no answer".to_owned() };
        if let Some((token, _)) = told.text.split_once(r#""token":""#).and_then(|(_, rest)| rest.split_once('"')) {
            self.token = token.to_owned();
        }
        told.text
    }

    async fn wait(&mut self, time: Duration, is_over: impl Fn(&Stage) -> bool) {
        let clock = SimTime::current();
        let until = clock.now() + time;
        while clock.now() < until {
            clock.sleep_until(clock.now() + POLL).await;
            for member in &mut self.members {
                if member.machine.progress().awaits_repair {
                    member.start().await;
                }
            }
            if is_over(self) {
                return;
            }
        }
    }

    async fn look(&mut self, number: NodeNumber) -> String {
        let is_decided = |stage: &Stage| {
            let progress = stage.members[number.0 - 1].machine.progress();
            progress.serves || progress.end.is_some()
        };
        self.wait(PATIENCE, is_decided).await;
        let Member { machine, config, fingerprint, .. } = &self.members[number.0 - 1];
        match drill::served_keys(machine, &*self.net.client, config).await {
            Ok(keys) if keys.len() > KEYS_TOLD_MAX => format!("serves {} keys", keys.len()),
            Ok(keys) => keys.iter().fold("serves".to_owned(), |text, (key, value)| format!("{text} {key}={value}")),
            Err(error) => drill::with_changes(machine, *fingerprint, error).await,
        }
    }

    async fn check_move(&self, number: NodeNumber, check: &MoveCheck) -> String {
        let disk = self.members[number.0 - 1].machine.disk();
        let mut machine = self.net.machine(CHECKING, node_ip(CHECKING.0));
        machine.disk().restore(&disk.image());
        machine.disk().set_capacity(check.free_bytes.map(|free| disk.used() + free));
        // With wrong peer URLs, only this leads to the cluster.
        let first = InitialMember { name: "m1".to_owned(), peer_urls: vec![peer_url(NodeNumber(1))] };
        let config = Config { initial_cluster: vec![first], ..config(number, &check.flags) };
        let findings = move_check::check(&config, &machine.new_host(&config), check.memory_bytes).await;
        let line = |finding| match finding {
            Finding::Fine(text) => format!("fine: {text}"),
            Finding::Warning(text) => format!("warning: {text}"),
            Finding::Problem(text) => format!("problem: {text}"),
        };
        findings.into_iter().map(line).collect::<Vec<_>>().join("\n")
    }
}

impl Member {
    async fn start(&mut self) {
        self.machine.kill();
        self.fingerprint = damage::fingerprint(self.machine.disk()).await;
        self.machine.start(&self.config);
    }

    fn find_in_db(&self, text: &str) -> Option<usize> {
        let db = self.machine.disk().contents(Path::new(DB)).expect("the member has a db");
        db.windows(text.len()).position(|bytes| bytes == text.as_bytes())
    }

    fn list(&self) -> String {
        [MEMBER_DIR, SNAPSHOTS].map(|dir| self.names(dir).join(" ")).join("; ")
    }

    fn count(&self) -> String {
        let count = |dir, end| self.names(dir).iter().filter(|name| name.ends_with(end)).count();
        format!("{} segments, {} snapshots", count(LOG, ".wal"), count(SNAPSHOTS, ".snap"))
    }

    fn names(&self, dir: &str) -> Vec<String> {
        self.machine.disk().names(Path::new(dir)).unwrap_or_default()
    }
}

fn config(number: NodeNumber, flags: &[Flag]) -> Config {
    let mut config = drill::config(&format!("m{}", number.0), node_ip(number.0), &peer_url(number));
    config.initial_cluster.clear();
    config.auth = AuthConfig { bcrypt_cost: BCRYPT_COST, ..config.auth };
    flags.iter().for_each(|flag| flag.set(&mut config));
    config
}
