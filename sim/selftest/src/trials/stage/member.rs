//! Starts, disturbs and queries one member on the stage.
use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use detcd_core::{event::NodeEvent, limits::Limits};
use detcd_history::{Body, Keys, Maintenance, OpId, Outcome, Put, Range, Request};
use detcd_node::{config::Config, runtime::host::Net};
use detcd_oracle::describe;
use detcd_sim_core::workload::{Channel, Wire};
use detcd_world::{
    disk::{FaultSpan, Image, IoKind, Paths},
    executor,
    isolated::{IsolatedMachine, Progress},
    seed::Draw,
};
use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_64;

use super::{damage, flag::Flag};

/// The time limit for a starting member to serve or to exit. A member that has done neither by then never will.
pub const PATIENCE: Duration = Duration::from_secs(3);
/// The longest that a member may take to stop. It waits for open requests, at most until they time out.
const STOP_TIME_MAX: Duration = Duration::from_secs(10);
/// Roughly the time that a start and a stop take together, not counting the heartbeat interval before the first
/// election.
const START_AND_STOP: Duration = Duration::from_millis(15);
const IO: [(IoKind, u64); 4] = [(IoKind::Read, 20), (IoKind::Write, 20), (IoKind::Sync, 30), (IoKind::Entry, 50)];
/// Enough time for a member to apply its log.
const APPLYING: Duration = Duration::from_millis(2);
/// The size of one large value. The large values add up to a little more than 2 MiB, so that they exceed the 1 MiB that
/// members read and write at a time.
const LARGE_VALUE_BYTES: u64 = 720_000;
const LARGE_VALUES: u64 = 3;

pub struct Member {
    pub machine: IsolatedMachine,
    pub ip: IpAddr,
    pub is_learner: bool,
    pub config: Config,
    pub copy: Option<Image>,
    /// If this disk is a copy of another disk, the names of the files that were already in `member/snap` when it was
    /// copied.
    pub inherited: Vec<String>,
    without_flags: Config,
    client: Arc<dyn Net>,
    /// The fingerprint of the member's files before its last start.
    fingerprint: u64,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    Members,
    /// The revision, the hash, the leases and the alarms of a backup.
    Backup,
    /// The number of keys, and a hash of them and their values.
    Keys,
    Alarms,
}

impl Member {
    pub fn new(machine: IsolatedMachine, ip: IpAddr, client: Arc<dyn Net>, config: Config) -> Member {
        Member {
            machine,
            ip,
            is_learner: false,
            config: config.clone(),
            copy: None,
            inherited: Vec::new(),
            without_flags: config,
            client,
            fingerprint: 0,
        }
    }

    pub fn config_with(&self, flags: &[Flag]) -> Config {
        let mut config = self.without_flags.clone();
        flags.iter().for_each(|flag| flag.set(&mut config));
        config
    }

    pub fn set_flags(&mut self, flags: &[Flag]) {
        self.config = self.config_with(flags);
    }

    pub async fn start_with(&mut self, flags: &[Flag]) {
        self.set_flags(flags);
        self.start().await;
    }

    pub async fn start(&mut self) {
        self.machine.kill();
        self.fingerprint = damage::fingerprint(self.machine.disk()).await;
        self.machine.start(&self.config);
    }

    /// Starts the member and stops it. At some point the machine loses power, or one operation of its disk fails. The
    /// disk may be full, too. Returns what happened.
    pub async fn disturb(&mut self, draw: &mut Draw) -> String {
        if draw.chance(40) {
            let after = Duration::from_micros(draw.below(self.usual_time().as_micros() as u64));
            executor::timeout(after, self.start_and_stop()).await;
            self.machine.power_off();
            return format!("a power loss {after:?} after the start");
        }
        let (io, most) = draw.one_of(&IO);
        // Choose how many disk operations succeed before one fails. Small numbers are preferred, because the few
        // operations before the first checkpoint are the most varied.
        let earlier = draw.below(most).min(draw.below(most));
        let is_full = draw.chance(20);
        if is_full {
            // The disk is either completely full or has a little room. With a little room, an empty file still fits and
            // the WAL is repaired in place.
            let room = draw.one_of(&[0, self.config.segment_bytes / 2]);
            self.machine.disk().limit_capacity(self.machine.disk().used() + room);
        }
        self.machine.disk().fail_io(io, FaultSpan::OneAfter(earlier), Paths::all());
        self.start_and_stop().await;
        self.machine.disk().remove_faults();
        if draw.chance(50) {
            self.machine.power_off();
        }
        let disk = if is_full { "a full disk" } else { "the disk" };
        format!("an error of {disk} in operation {} of the kind {io:?}", earlier + 1)
    }

    fn usual_time(&self) -> Duration {
        START_AND_STOP + Duration::from_millis(self.config.heartbeat_ms)
    }

    /// Starts the member and stops it again. A member without a quorum is stopped before it serves.
    async fn start_and_stop(&mut self) {
        self.machine.start(&self.config);
        self.machine.wait(self.usual_time(), |progress| progress.serves).await;
        self.stop().await;
    }

    pub async fn stop(&mut self) {
        self.machine.ask_to_stop();
        let has_ended = self.machine.wait(STOP_TIME_MAX, |_| false).await.end.is_some();
        assert!(has_ended, "a member on the stage does not end within {STOP_TIME_MAX:?} after it was asked to stop");
    }

    /// Waits for the event [`NodeEvent::Recovered`] and returns it. The error says why the member has not reported it.
    pub async fn wait_until_recovered(&self) -> Result<NodeEvent, String> {
        match self.machine.wait(PATIENCE, |progress| progress.recovered.is_some()).await {
            Progress { recovered: Some(recovered), .. } => Ok(recovered),
            Progress { end: Some(Err(error)), .. } => Err(format!("refuses: {error}")),
            _ => Err(format!("neither starts nor ends within {PATIENCE:?}")),
        }
    }

    /// Returns `outcome`, the text that describes the result of a start. If that text says "nothing was changed"
    /// although the member's files have changed, adds a prefix that reports the change.
    pub async fn with_changes(&self, outcome: String) -> String {
        if outcome.contains("nothing was changed") && damage::fingerprint(self.machine.disk()).await != self.fingerprint
        {
            return format!("changes files, and {outcome}");
        }
        outcome
    }

    /// Waits until the member serves. The error says why it does not.
    pub async fn wait_until_serving(&self) -> Result<(), String> {
        match self.machine.wait(PATIENCE, |progress| progress.serves).await {
            Progress { end: Some(Err(error)), .. } => Err(format!("refuses: {error}")),
            Progress { serves: true, .. } => Ok(()),
            _ => Err(format!("neither serves nor ends within {PATIENCE:?}")),
        }
    }

    pub async fn await_recovery(&self) -> String {
        let outcome = self.wait_until_recovered().await.err().unwrap_or_else(|| "starts".to_owned());
        self.machine.wait(APPLYING, |_| false).await;
        self.with_changes(outcome).await
    }

    pub async fn await_end(&self) -> String {
        match self.machine.wait(PATIENCE, |_| false).await.end {
            Some(Err(error)) => format!("refuses: {error}"),
            _ => "goes on".to_owned(),
        }
    }

    pub async fn ask(&self, questions: &[Question]) -> String {
        match self.answers(questions).await {
            Ok(answers) => format!("serves {}", answers.join("; ")).trim_end().to_owned(),
            Err(error) => self.with_changes(error).await,
        }
    }

    async fn answers(&self, questions: &[Question]) -> Result<Vec<String>, String> {
        self.wait_until_serving().await?;
        let mut answers = Vec::new();
        for question in questions {
            answers.push(match question {
                Question::Members => describe::body(&self.members().await?),
                Question::Backup => describe::body(&self.backup().await?),
                Question::Keys => describe_keys(&self.served_keys().await?),
                Question::Alarms => {
                    describe::body(&self.call(Request::Maintenance(Maintenance::Alarms { kind: None })).await?)
                }
            });
        }
        Ok(answers)
    }

    pub async fn members(&self) -> Result<Body, String> {
        self.call(Request::Maintenance(Maintenance::Members { linearizable: true })).await
    }

    pub async fn backup(&self) -> Result<Body, String> {
        self.call(Request::Maintenance(Maintenance::Snapshot)).await
    }

    pub async fn put_large_values(&self, draw: &mut Draw) -> String {
        let mut keys = BTreeMap::new();
        for number in 0..LARGE_VALUES {
            let key = format!("key {number}");
            // Each 8-byte word contains its own position, so that misplaced bytes are noticed.
            let words = 0..LARGE_VALUE_BYTES / 8 + draw.below(999);
            let value: String = words.map(|word| format!("{number}{word:07}")).collect();
            let put = Put {
                key: key.as_str().into(),
                value: Some(value.as_str().into()),
                lease: 0,
                keeps_lease: false,
                previous: false,
            };
            if let Err(error) = self.call(Request::Put(put)).await {
                return error;
            }
            keys.insert(key, value);
        }
        describe_keys(&keys)
    }

    /// Waits until the member serves, and returns all its keys with their values.
    pub async fn served_keys(&self) -> Result<BTreeMap<String, String>, String> {
        self.wait_until_serving().await?;
        match self.call(Request::Range(Range::new(Keys::all()))).await? {
            Body::Range { kvs, .. } => Ok(kvs.iter().map(|kv| (kv.key.to_string(), kv.value.to_string())).collect()),
            other => Err(describe::body(&other)),
        }
    }

    async fn call(&self, request: Request) -> Result<Body, String> {
        let url = &self.config.listen_client_urls[0];
        let call = async {
            let channel = Channel::connect_to(&*self.client, url).await?;
            let origin = url.parse().expect("a URL");
            match (Wire { channel, origin, op: OpId(0), requires_leader: false }).call(&request).await {
                Outcome::Ok(answer) => Ok(answer.body),
                Outcome::Failed(error) | Outcome::Unknown(error) => Err(error),
            }
        };
        let answer = executor::timeout(PATIENCE, Box::pin(call)).await.unwrap_or_else(|| Err("no answer".to_owned()));
        answer.map_err(|error| format!("fails a call: {error}"))
    }
}

/// The configuration of a member on the stage. Elections are quick, so that a script takes little time.
pub fn config(name: &str, ip: IpAddr, peer_url: &str) -> Config {
    let client_urls = vec![format!("http://{ip}:2379")];
    Config {
        listen_client_urls: client_urls.clone(),
        advertise_client_urls: client_urls,
        listen_peer_urls: vec![peer_url.to_owned()],
        advertise_peer_urls: vec![peer_url.to_owned()],
        heartbeat_ms: 10,
        election_ms: 50,
        segment_bytes: 16 << 10,
        limits: Limits { directory_conflict_ms: 200, join_timeout_ms: 600, ..Limits::DEFAULT },
        ..Config::new(name, "/data")
    }
}

/// Formats the answer to [`Question::Keys`]: the number of keys, and a hash of the keys and values.
pub fn describe_keys(keys: &BTreeMap<String, String>) -> String {
    format!("{} keys (hash {:x})", keys.len(), xxh3_64(format!("{keys:?}").as_bytes()))
}
