//! The stage: isolated machines on which the steps of one script are played. Rehearsals and drills differ only in the
//! disks that they give to these machines.
//!
//! | file | what it does |
//! |---|---|
//! | `step.rs`, `flag.rs` | the fields of a step; the fields of a request are in `../exchange.rs` |
//! | `member.rs` | starts, disturbs and asks one member |
//! | `files.rs`, `damage.rs` | look at its files, and change them |
//! | `restore.rs` | makes its directory from a backup |
pub mod damage;
pub mod files;
pub mod flag;
pub mod member;
mod restore;
pub mod step;

use std::{collections::BTreeMap, net::IpAddr, path::Path, time::Duration};

use detcd_history::NodeNumber;
use detcd_node::{
    config::{ClusterState, Config, InitialMember},
    runtime::host::Memory,
    upkeep::move_check::{self, Finding},
};
use detcd_sim_core::faults::context::Injection;
use detcd_world::{
    addresses::{node_ip, peer_url},
    executor::SimTime,
    isolated::IsolatedNet,
    seed::{Draw, Seed},
};

use self::{
    damage::MEMBER_DIR,
    flag::Flag,
    member::{Member, PATIENCE},
    step::{Action, MoveCheck, On, Step},
};
use crate::trials;

/// The interval at which a waiting step polls the members.
const POLL: Duration = Duration::from_millis(2);
/// The most keys that a step lists. If there are more, it reports only their number.
const KEYS_TOLD_MAX: usize = 8;
/// The machine of a member that joins.
const NEWCOMER: NodeNumber = NodeNumber(8);
/// The machine on which `check-move` runs.
const CHECKING: NodeNumber = NodeNumber(9);

pub struct Stage<'a> {
    injection: &'a Injection<'a>,
    /// The script's name in reports.
    title: String,
    net: IsolatedNet,
    /// The members, with the voters first.
    pub members: Vec<Member>,
    seed: Seed,
    draw: Draw,
    token: String,
    /// The value of each `$NAME` placeholder.
    names: BTreeMap<String, String>,
    /// The faults that the script has caused so far, for reports.
    pub notes: Vec<String>,
}

impl<'a> Stage<'a> {
    pub fn new(injection: &'a Injection<'a>, title: String, seed: Seed) -> Stage<'a> {
        Stage {
            injection,
            title,
            net: IsolatedNet::new(seed.child("isolated", 0)),
            members: Vec::new(),
            seed,
            draw: seed.draws(),
            token: String::new(),
            names: BTreeMap::new(),
            notes: Vec::new(),
        }
    }

    /// Adds a machine with an empty disk, on which nothing runs.
    pub fn add(&mut self, ip: IpAddr, config: Config) -> &mut Member {
        let machine = self.net.machine(NodeNumber(self.members.len() + 1), ip);
        self.members.push_mut(Member::new(machine, ip, self.net.client.clone(), config))
    }

    /// Defines `$NAME`, which from now on stands for this text in an answer or a body.
    pub fn define(&mut self, name: &str, text: String) {
        self.names.insert(format!("${name}"), text);
    }

    /// The positions in `members` of the members that `on` selects.
    pub fn select(&self, on: On) -> Vec<usize> {
        let all = self.members.len();
        // A member that joined during the script is not counted, so that the seed chooses the same voter before and
        // after it joins.
        let is_first_voter = |member: &&Member| !member.is_learner && member.ip != node_ip(NEWCOMER.0);
        let voters = self.members.iter().filter(is_first_voter).count();
        let one_of = |count: usize| self.seed.child("chosen", 0).draws().below(count as u64) as usize;
        match on {
            On::Number(number) => vec![number - 1],
            On::All => (0..all).collect(),
            On::Voters => (0..voters).collect(),
            On::Newcomer => vec![all - 1],
            On::OneMember => vec![one_of(all)],
            On::OneVoter => vec![one_of(voters)],
            On::OtherVoters => (0..voters).filter(|at| *at != one_of(voters)).collect(),
        }
    }

    /// Plays the steps, and records the result of each one.
    pub async fn play(&mut self, steps: &[Step]) {
        for (number, step) in step::unfold(steps, &mut self.draw) {
            for at in self.select(step.on) {
                let told = self.play_step(at, step).await;
                let name = &self.members[at].config.name;
                match step.on {
                    _ if step.note => self.notes.push(format!("{name}: {told}")),
                    On::Number(_) => self.record(&format!("step {number}"), &step.answer, &told),
                    _ => self.record(&format!("step {number} on {name}"), &step.answer, &told),
                }
                if !told.contains(&step.goes_on_if) {
                    return;
                }
                if let Some(name) = &step.define {
                    self.define(name, told);
                }
            }
        }
    }

    /// Records the expected and the actual result. The `trials` checker compares them.
    pub fn record(&self, when: &str, expected: &str, got: &str) {
        let expected: Vec<_> = expected.split(" | ").map(|text| self.fill_in(text)).collect();
        let notes = if self.notes.is_empty() { String::new() } else { format!(" ({})", self.notes.join("; ")) };
        trials::record(self.injection, &format!("{}, {when}{notes}", self.title), &expected, got);
    }

    fn fill_in(&self, text: &str) -> String {
        // The names are replaced in reverse order, so that a longer name is replaced before any name that is a prefix
        // of it.
        self.names.iter().rev().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
    }

    /// Plays one step on `members[at]`, and returns its result. If the step's duration was outside `takes_ms`, the
    /// result gets a prefix that says so.
    async fn play_step(&mut self, at: usize, step: &Step) -> String {
        let begun = SimTime::current().now();
        let told = match &step.act {
            Some(action) => self.act(at, action).await,
            None => self.exchange(at, step).await,
        };
        let took = (SimTime::current().now() - begun).as_millis() as u64;
        match step.takes_ms {
            Some([least, most]) if !(least..=most).contains(&took) => {
                format!("after {took} ms, not {least} to {most}: {told}")
            }
            _ => told,
        }
    }

    pub async fn act(&mut self, at: usize, action: &Action) -> String {
        let member = &mut self.members[at];
        let disk = member.machine.disk();
        match action {
            Action::Start(flags) => member.start_with(flags).await,
            Action::Run => member.start().await,
            Action::Join(flags) => self.join(flags).await,
            Action::Stop => member.stop().await,
            Action::Kill => member.machine.kill(),
            Action::PowerOff => member.machine.power_off(),
            Action::Disturb => return member.disturb(&mut self.draw).await,
            Action::WaitMs(time) => self.wait(Duration::from_millis(*time), |_| false).await,
            Action::AwaitRecovery => return member.await_recovery().await,
            Action::AwaitEnd => return member.await_end().await,
            Action::Look => return self.look(at).await,
            Action::Ask(questions) => return member.ask(questions).await,
            Action::PutLargeValues => return member.put_large_values(&mut self.draw).await,
            Action::CheckMove(check) => return self.check_move(at, check).await,
            Action::FailPath(end) => files::fail_path(disk, end),
            Action::StallMs(time) => disk.stall(SimTime::current().now() + Duration::from_millis(*time)),
            Action::FillDisk => disk.set_capacity(Some(disk.used() + member.config.segment_bytes / 2)),
            Action::FreeDisk => disk.set_capacity(None),
            Action::FillMemory => {
                member.machine.memory = Some(Memory { used: 90, values: 0, max: 100, limit: "memory.max".into() });
            }
            Action::Damage(text) => files::damage_text(disk, text, 1),
            Action::DamageAll(text) => files::damage_text(disk, text, usize::MAX),
            Action::DamageAnything => return damage::anything(disk, &mut self.draw).await,
            Action::Create(name) => damage::write(disk, &Path::new(MEMBER_DIR).join(name), Vec::new()).await,
            Action::Copy => member.copy = Some(disk.image()),
            Action::PutBack => {
                disk.restore(member.copy.as_ref().expect("an earlier step has made a copy"));
                self.notes.clear();
            }
            Action::CountStarts(starts) => files::count_starts(disk, *starts).await,
            Action::Restore(backup) => restore::write(&self.members, at, *backup).await,
            Action::InterruptInstall => files::interrupt_install(member).await,
            Action::List => return files::list(disk),
            Action::Count => return files::count(disk),
            Action::FindInDb(text) => {
                return files::find_in_db(disk, text).first().map_or("missing", |_| "found").into();
            }
            Action::ReadSnap => return files::read_snap(member).unwrap_or_else(|error| error),
        }
        String::new()
    }

    async fn join(&mut self, flags: &[Flag]) {
        let ip = node_ip(NEWCOMER.0);
        let mut config = member::config("newcomer", ip, &peer_url(NEWCOMER));
        let all = self.members.iter().map(|member| &member.config).chain([&config]);
        let listed = |it: &Config| InitialMember { name: it.name.clone(), peer_urls: it.advertise_peer_urls.clone() };
        config.initial_cluster = all.map(listed).collect();
        config.initial_cluster_state = ClusterState::Existing;
        self.add(ip, config).start_with(flags).await;
    }

    async fn exchange(&mut self, at: usize, step: &Step) -> String {
        let mut exchange = step.exchange.clone();
        exchange.headers.values_mut().for_each(|value| *value = value.replace("$TOKEN", &self.token));
        exchange.body = self.fill_in(&exchange.body);
        let url = format!("http://{}:{}", self.members[at].ip, step.port.unwrap_or(2379));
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

    async fn look(&mut self, at: usize) -> String {
        let is_decided = |stage: &Stage| {
            let progress = stage.members[at].machine.progress();
            progress.serves || progress.end.is_some()
        };
        self.wait(PATIENCE, is_decided).await;
        let member = &self.members[at];
        match member.served_keys().await {
            Ok(keys) if keys.len() > KEYS_TOLD_MAX => format!("serves {} keys", keys.len()),
            Ok(keys) => keys.iter().fold("serves".to_owned(), |text, (key, value)| format!("{text} {key}={value}")),
            Err(error) => member.with_changes(error).await,
        }
    }

    async fn check_move(&self, at: usize, check: &MoveCheck) -> String {
        let disk = self.members[at].machine.disk();
        let mut machine = self.net.machine(CHECKING, node_ip(CHECKING.0));
        machine.disk().restore(&disk.image());
        machine.disk().set_capacity(check.free_bytes.map(|free| disk.used() + free));
        // `--initial-cluster` lists the first member, because that is the only way to find the cluster if the peer URLs
        // in the data directory are wrong.
        let first = InitialMember { name: "m1".to_owned(), peer_urls: vec![peer_url(NodeNumber(1))] };
        let config = Config { initial_cluster: vec![first], ..self.members[at].config_with(&check.flags) };
        let findings = move_check::check(&config, &machine.new_host(&config), check.memory_bytes).await;
        let line = |finding| match finding {
            Finding::Fine(text) => format!("fine: {text}"),
            Finding::Warning(text) => format!("warning: {text}"),
            Finding::Problem(text) => format!("problem: {text}"),
        };
        findings.into_iter().map(line).collect::<Vec<_>>().join("\n")
    }
}
