//! A drill for recovering from the permanent loss of the quorum: a copy of one member's disk is started alone, with
//! `--force-new-cluster`.
//!
//! The first start has no faults, and the checker `copies` compares what it serves with the model. Each round then
//! plays a script on the same copy.
use std::path::Path;

use detcd_core::{event::NodeEvent, format::bbolt::CHECKSUM_PLACE, types::Index};
use detcd_history::{Body, Event};
use detcd_node::config::Config;
use detcd_oracle::describe;
use detcd_sim_core::faults::context::Injection;
use detcd_world::{
    addresses::{node_ip, peer_url},
    disk::{Image, SimDisk},
    seed::Seed,
};

use super::script::{RECOVERY, Script};
use crate::trials::{
    exchange::hex,
    stage::{
        Stage,
        damage::{self, DB, LOG, SNAPSHOTS},
        files,
        flag::Flag,
        member::{self, Member},
    },
};

/// The percentage of rounds in which the copy's files are first converted to format 1.
const FORMAT_1_PERCENT: u64 = 20;

struct DiskCopy<'a> {
    injection: &'a Injection<'a>,
    image: Image,
    member: u64,
}

/// The results of starting a member on the copied disk for the first time, without faults.
struct FirstStart {
    /// The members and the backup that the copy served.
    served: String,
    /// The last entry in the copy's `db`.
    applied: Index,
}

/// Copies the target's disk, starts a member on the copy without faults, and then plays one script per round on it.
/// Returns the number of rounds plus 1 for the first start, or 0 if the copy cannot be used.
pub async fn run(injection: &Injection<'_>, rounds_max: u64) -> u64 {
    let target = injection.target();
    if injection.context.may_have_other_data(target) {
        return 0;
    }
    let image = injection.context.disk(target).image();
    let copy = DiskCopy { injection, image, member: injection.context.cluster.member(target) };
    let Some(first) = copy.start_without_trouble().await else { return 0 };
    let mut rounds = 0;
    while rounds < rounds_max && !injection.time_left().is_zero() {
        rounds += 1;
        copy.play_round(&first, injection.seed.child("round", rounds)).await;
    }
    1 + rounds
}

impl<'a> DiskCopy<'a> {
    fn stage(&self, name: &str, seed: Seed) -> Stage<'a> {
        let target = self.injection.target();
        let mut stage = Stage::new(self.injection, format!("a copy of {target}: {name}"), seed);
        // The minimum TTL of a lease follows from the heartbeat interval and the election timeout.
        let Config { heartbeat_ms, election_ms, learners_max, .. } = self.injection.context.cluster.config(target);
        let config = member::config("copy", node_ip(target.0), &peer_url(target));
        let member = stage.add(node_ip(target.0), Config { heartbeat_ms, election_ms, learners_max, ..config });
        member.machine.disk().restore(&self.image);
        member.inherited = files::names(member.machine.disk(), SNAPSHOTS);
        stage.define("ID", format!("{:x}", self.member));
        stage
    }

    async fn play_round(&self, first: &FirstStart, seed: Seed) {
        let script = Script::draw(&RECOVERY, seed);
        let mut stage = self.stage(&script.name, seed);
        stage.define("SAME", first.served.clone());
        let is_old = seed.child("format", 0).draws().chance(FORMAT_1_PERCENT);
        if is_old && go_back_to_format_1(stage.members[0].machine.disk(), first.applied).await {
            stage.notes.push("files of format 1".to_owned());
        }
        script.play(stage).await;
    }

    /// Starts the copy for the first time, without faults. This is code and not a script, because the correct result
    /// depends on the state of the cluster. Returns `None` if, according to the copy's log, the member has not been
    /// added yet or has been removed.
    async fn start_without_trouble(&self) -> Option<FirstStart> {
        let context = &self.injection.context;
        let node = self.injection.target();
        let mut stage = self.stage("without trouble", self.injection.seed);
        let member = &mut stage.members[0];
        if damage::list(member.machine.disk(), LOG).await.is_empty() {
            return None;
        }
        let cluster = context.recorder.members();
        let is_member = cluster.voters.contains(&self.member) || cluster.learners.contains(&self.member);
        member.start_with(&[Flag::ShortDials]).await;
        let recovered = member.wait_until_recovered().await;
        // The copy may refuse to start, because a new member with an empty log first asks its peers for the cluster and
        // cannot reach them.
        let got = recovered.as_ref().err().map_or("starts", String::as_str);
        stage.record("as it is", "starts | refuses: cannot join the cluster…", got);
        let NodeEvent::Recovered { commit, last, entries, applied, members, .. } = recovered.ok()? else { return None };
        let knows_itself = members.voters.iter().chain(&members.learners).any(|id| id.0 == self.member);
        let must_serve = is_member && (knows_itself || context.cluster.has_initial_flags(node));
        let expected = if must_serve { "serves" } else { "refuses: …removed member…" };
        let served = self.force(&mut stage.members[0]).await;
        let (members, backup) = served.inspect_err(|error| stage.record("as a new cluster", expected, error)).ok()?;
        stage.record("as a new cluster", "voters [$ID], learners []", &describe::body(&members));
        let served = format!("{}; {}", describe::body(&members), describe::body(&backup));
        let term = entries.last().map(|(term, _)| term.0);
        context.recorder.record(Event::Copied { node, commit: commit.0, last: last.0, term, backup });
        Some(FirstStart { served, applied })
    }

    /// Starts the copy as a new cluster, and returns its members and its backup.
    async fn force(&self, member: &mut Member) -> Result<(Body, Body), String> {
        member.machine.kill();
        member.machine.disk().restore(&self.image);
        member.start_with(&[Flag::ForceNewCluster]).await;
        member.wait_until_serving().await?;
        Ok((member.members().await?, member.backup().await?))
    }
}

/// Converts the files to format 1, in which the checksum of `db` is in a separate file. Returns whether that was
/// possible.
async fn go_back_to_format_1(disk: &SimDisk, applied: Index) -> bool {
    let has_received = files::names(disk, SNAPSHOTS).iter().any(|name| name.ends_with(".db"));
    let Some(db) = disk.contents(Path::new(DB)).ok().filter(|_| !has_received) else { return false };
    let beside = format!("{SNAPSHOTS}/{:016x}.db.xxh3", applied.0);
    damage::write(disk, Path::new(&beside), (hex(&db[CHECKSUM_PLACE]) + "\n").into()).await;
    let place = CHECKSUM_PLACE.start as u64..CHECKSUM_PLACE.end as u64;
    disk.zero_range(Path::new(DB), place).expect("it has just been read");
    true
}
