//! One entry of a scenario's `faults`: a fault that is injected again and again.
use detcd_history::NodeNumber;

use super::programs::without_pod;
use super::{Cluster, Cue, DAY_MS, World};
use crate::{
    faults::{self, Fault, FaultFields, Targets, partition::Shape, quorum::quorum_remains},
    fields::{ANY_POD, Fields, Span},
    monitor::target::{NODES_MAX, Order, Role, TARGETS, Target, numbers},
};

#[derive(Debug, Clone)]
pub struct FaultEntry {
    /// The entry's name, which is unique in the scenario. The entry's random numbers come from a seed that is derived
    /// from this name.
    pub name: String,
    pub fault: Box<dyn Fault>,
    pub target: Target,
    /// Set if the fault targets a program instead of a node. It names either one of the program's machines, or the
    /// program itself, in which case a random machine of the program is chosen. It may end with a [`Role`]. `target`
    /// is then `Target::Any`.
    pub program: Option<String>,
    pub timing: Timing,
    /// The duration of each injection, in milliseconds. An injection ends before the next one of this entry begins,
    /// unless a member was removed and is still to be replaced.
    pub duration_ms: Span,
    /// Whether the fault is injected only if a quorum remains, counting all other faults that are active. If none would
    /// remain, or if there is no target, the injector tries again until the fault would have ended.
    pub keep_quorum: bool,
}

/// The rule for the times at which a fault is injected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Timing {
    /// At a random time in each interval of `every_ms` from `from_ms` on. The last injection ends by `until_ms`.
    Every { every_ms: u64, from_ms: u64, until_ms: u64 },
    /// At exactly these times, in milliseconds since the run began.
    At(Vec<u64>),
    /// The fault is injected at the cue, up to `times` times in a row, between `from_ms` and `until_ms`.
    When { cue: Cue, times: u64, from_ms: u64, until_ms: u64 },
}

const HOUR_MS: i64 = 3_600_000;

impl FaultEntry {
    /// Reads all entries of `faults`. `programs` are the names that a target may have in addition to the names of
    /// nodes.
    pub fn read_all(
        fields: &mut Fields,
        world: World,
        cluster: &Cluster,
        run_ms: u64,
        programs: &[String],
    ) -> Vec<FaultEntry> {
        let mut names = Vec::new();
        let doc = "Each entry injects one kind of fault, once or repeatedly.";
        fields.tables("faults", doc, faults::kinds().len(), |fields| {
            let fault = FaultEntry::read(fields, world, cluster, run_ms, programs, &names)?;
            names.push(fault.name.clone());
            Some(fault)
        })
    }

    /// Reads one entry of `faults`. `taken` are the names of the earlier entries.
    pub fn read(
        fields: &mut Fields,
        world: World,
        cluster: &Cluster,
        run_ms: u64,
        programs: &[String],
        taken: &[String],
    ) -> Option<FaultEntry> {
        let mut kinds = faults::kinds();
        let variants: Vec<_> = kinds.iter().map(|fault| (fault.kind(), fault.description())).collect();
        let doc = "The kind says what happens to the target.";
        let kind = fields.variant("kind", doc, &variants)?;
        let mut fault = kinds.swap_remove(kind);
        let name_doc = "Reports and `expect.must_take_effect` call the fault by this name. The default is the fault's \
                        kind. Names must be unique, so you need this field if two faults have the same kind.";
        let name = fields.text("name", name_doc, false);
        let (target, program) = read_target(fields, &*fault, cluster, programs);
        let doc = "The fault lasts this long each time. If the fault has stopped a process, that process starts again \
                   when the fault ends.";
        let duration_ms = fields.span("duration_ms", doc, 1..=HOUR_MS, None);
        fault.fields(&mut FaultFields::Read { fields, hits_program: program.is_some() });
        if world == World::Full && fault.effect().is_some_and(|effect| !effect.is_in_full_world()) {
            fields.wrong("kind", "only the fast world has this fault; expected another one");
        }
        let quorum_doc = "If true, the fault is delayed while it would cost the cluster its quorum, taking the other \
                          active faults into account. A fault is also delayed while it has no target, for example \
                          while there is no leader. If the time for the injection runs out meanwhile, the fault is not \
                          injected. Set this to false to take the quorum away on purpose.";
        let keep_quorum = fields.flag("keep_quorum", quorum_doc, true);
        match &program {
            _ if fault.properties().targets == Targets::Pods && !program.iter().any(|it| has_pods(it, programs)) => {
                fields.wrong("on", "this fault hits a pod; expected the name of a program with `for_image`");
            }
            Some(program) => check_hits_programs(fields, &*fault, program),
            None if cluster.nodes == 0 => {} // `read_target` has reported this.
            None if fault.process().is_some() => {
                fields.wrong("process", "a member is a single process; remove this field, or name a program in `on`");
            }
            None if fault.properties().targets == Targets::Program => {
                fields.wrong("on", "this fault hits the calls of a program; expected the name of one");
            }
            None if fault.properties().needs_programs && programs.is_empty() => {
                fields.wrong("kind", "this fault needs programs; the simulator's clients have workload.mix.compact");
            }
            None => check_cut(fields, &*fault, target, cluster.nodes),
        }
        if keep_quorum && program.is_none() && cluster.nodes > 0 && !leaves_quorum(&*fault, target, cluster.nodes) {
            let expected = format!("this fault always costs a cluster of {} its quorum; expected false", cluster.nodes);
            fields.wrong("keep_quorum", expected);
        }
        let names: Vec<_> = programs.iter().filter(|name| Role::split(name).1 == Role::Any).cloned().collect();
        let read_cue = |fields: &mut Fields| Cue::read(fields, program.as_deref(), &names, cluster.nodes > 0);
        let timing = Timing::read(fields, duration_ms, run_ms, read_cue);
        let name = name.unwrap_or(fault.kind().to_owned());
        if taken.contains(&name) {
            let field = if fields.is_set("name") { "name" } else { "kind" };
            fields
                .wrong(field, format!("another fault has the name {name:?} already; give this one a name of its own"));
        }
        Some(FaultEntry { name, fault, target, program, timing, duration_ms, keep_quorum })
    }
}

impl Timing {
    fn read(
        fields: &mut Fields,
        duration_ms: Span,
        run_ms: u64,
        read_cue: impl FnOnce(&mut Fields) -> Option<Cue>,
    ) -> Timing {
        let every_doc = "The fault is injected once in each interval of this length, at a random time that the seed \
                         decides. The interval must be longer than the fault's `duration_ms`.";
        let every_ms = fields.optional_number("every_ms", every_doc, 1..=DAY_MS, None);
        let doc =
            "With `every_ms` or `when`, the fault is not injected before this time, counted from the start of the run.";
        let from_ms = fields.number("from_ms", doc, 0..=DAY_MS, 0);
        let until_doc = "With `every_ms` or `when`, the fault is not injected after this time, counted from the start \
                         of the run. The default is the value of `run_ms`, which is also the maximum.";
        let until_ms = fields.optional_number("until_ms", until_doc, 0..=DAY_MS, None).unwrap_or(run_ms);
        let at_doc = "The fault is injected at exactly these times, counted from the start of the run. The times must \
                      be in ascending order, and far enough apart for each injection to end before the next begins. \
                      The last injection must end within the time set in `run_ms`.";
        let at_ms = fields.numbers("at_ms", at_doc);
        let cue = read_cue(fields);
        let doc = "With `when`, the fault is injected up to this many times. Each injection waits for the event again.";
        let times = fields.number("times", doc, 1..=1_000, 1);
        if fields.is_set("when") {
            if let Some(other) = ["every_ms", "at_ms"].into_iter().find(|name| fields.is_set(name)) {
                fields.wrong(other, "expected either this or when");
            }
            check_window(fields, from_ms, until_ms, run_ms);
            return cue.map_or(Timing::At(Vec::new()), |cue| Timing::When { cue, times, from_ms, until_ms });
        }
        for name in ["by", "times"].into_iter().filter(|name| fields.is_set(name)) {
            fields.wrong(name, "expected together with when");
        }
        if fields.is_set("at_ms") {
            if let Some(other) = ["every_ms", "from_ms", "until_ms"].into_iter().find(|name| fields.is_set(name)) {
                fields.wrong(other, "expected either this or at_ms");
            }
            let times = at_ms.unwrap_or_default();
            if let Some(problem) = problem_of_times(&times, duration_ms, run_ms) {
                fields.wrong("at_ms", problem);
            }
            return Timing::At(times);
        }
        let Some(every_ms) = every_ms else {
            fields.wrong("every_ms", "missing; say when the fault is injected, with every_ms, at_ms or when");
            return Timing::At(Vec::new());
        };
        if check_window(fields, from_ms, until_ms, run_ms) {
            let length = until_ms - from_ms;
            if every_ms > length {
                let expected = format!("expected at most {length}, the time from from_ms to until_ms");
                fields.wrong("every_ms", expected);
            } else if duration_ms.max as u64 >= every_ms {
                fields.wrong("duration_ms", format!("expected less than every_ms = {every_ms}"));
            }
        }
        Timing::Every { every_ms, from_ms, until_ms }
    }
}

/// Returns whether the window from `from_ms` to `until_ms` is non-empty and ends by `run_ms`. If not, reports a mistake
/// in the scenario.
fn check_window(fields: &Fields, from_ms: u64, until_ms: u64, run_ms: u64) -> bool {
    if until_ms > run_ms {
        fields.wrong("until_ms", format!("expected at most run_ms = {run_ms}"));
    } else if from_ms >= until_ms {
        fields.wrong("from_ms", format!("expected less than until_ms = {until_ms}"));
    }
    from_ms < until_ms && until_ms <= run_ms
}

fn problem_of_times(times: &[u64], duration_ms: Span, run_ms: u64) -> Option<String> {
    let duration_ms = duration_ms.max as u64;
    let Some(last) = times.last() else { return Some("expected at least one time".into()) };
    if let Some(pair) = times.windows(2).find(|pair| pair[0].saturating_add(duration_ms) > pair[1]) {
        let gap = format!("{} and {}", pair[0], pair[1]);
        return Some(format!("expected times in order, with room for duration_ms = {duration_ms} between {gap}"));
    }
    let is_late = last.saturating_add(duration_ms) > run_ms;
    is_late.then(|| format!("expected the last to end, after duration_ms = {duration_ms}, by run_ms = {run_ms}"))
}

/// Reads the field `on`, and returns [`FaultEntry::target`] and [`FaultEntry::program`].
fn read_target(
    fields: &mut Fields,
    fault: &dyn Fault,
    cluster: &Cluster,
    programs: &[String],
) -> (Target, Option<String>) {
    let target_doc = "This is the target of the fault. A role such as `leader` is resolved to a member each time \
             the fault is injected.\n\n\
             - `leader` is the current leader, `follower` is a random other member, and `any` is a random member.\n\
             - `n1` to `n7` name the member on that machine.\n\
             - `learner` is a member that another fault has added or replaced, and that is not yet promoted.\n\
             - `rolling` is one member after another, a different one each time. `all` is every member at the same \
             time.\n\
             - `spare` is a machine without a member. `cluster.spares` sets the number of such machines. Only faults \
             that add a member accept this target, and for them it is the default.\n\
             - The name of a program, such as `worker`, picks one of its running machines at random. `worker-2` names \
             a particular machine. A fault that hits calls applies to all machines of the program.\n\
             - `db:shop-0` names the pod `shop-0` of a program `db` with `for_image`.\n\
             - `worker/all` is every machine of that program at the same time. `worker/leader` and `worker/follower` \
             need the program's field `leader`. In a scenario without members in which only one program has that \
             field, `leader` and `follower` mean the same.";
    let default = if fault.properties().targets == Targets::OneSpare { Target::Spare } else { Target::Any };
    let is_offered =
        |(_, target): &(&str, Target)| cluster.nodes > 0 || matches!(target, Target::Leader | Target::Follower);
    let targets: Vec<_> = TARGETS.into_iter().filter(is_offered).collect();
    let on = fields.choice_or_name("on", target_doc, &targets, default, programs);
    let target = on.clone().unwrap_or(default);
    if cluster.nodes > 0 {
        check_target(fields, fault, target, cluster);
        return (target, on.err());
    }
    let is_role = matches!(target, Target::Leader | Target::Follower);
    let with_role: Vec<_> = programs.iter().filter(|name| is_role && name.ends_with(&format!("/{target}"))).collect();
    let program = on.err().or_else(|| with_role.first().filter(|_| with_role.len() == 1).map(ToString::to_string));
    if program.is_none() {
        let advice =
            if is_role && with_role.is_empty() { "give a program the field `leader`, or name" } else { "expected" };
        fields.wrong("on", format!("this scenario has no members; {advice} one of {}", programs.join(", ")));
    }
    (Target::Any, program)
}

fn check_target(fields: &Fields, fault: &dyn Fault, target: Target, cluster: &Cluster) {
    let targets = fault.properties().targets;
    match target {
        Target::Node(number) if number.0 > cluster.nodes + cluster.spares => {
            fields.wrong("on", format!("expected a node of the cluster, up to n{}", cluster.nodes + cluster.spares));
        }
        Target::Leader | Target::Follower if cluster.nodes == 1 => {
            fields.wrong("on", "a cluster of one node has no other roles; expected any");
        }
        Target::Spare if targets != Targets::OneSpare => {
            fields.wrong("on", "expected a node: this fault adds no member");
        }
        _ if target != Target::Spare && targets == Targets::OneSpare => {
            fields.wrong("on", "expected spare");
        }
        Target::Spare if cluster.spares == 0 => {
            fields.wrong("on", "there is no spare machine; expected cluster.spares = 1 or more");
        }
        Target::All if targets == Targets::OneNode => fields.wrong("on", "expected one node"),
        _ => {}
    }
}

fn has_pods(target: &str, programs: &[String]) -> bool {
    programs.contains(&format!("{}{ANY_POD}", without_pod(Role::split(target).0)))
}

fn check_hits_programs(fields: &Fields, fault: &dyn Fault, program: &str) {
    if fault.properties().targets == Targets::Program && Role::split(program).1 != Role::Any {
        fields.wrong("on", "this fault hits the calls of a program; expected the name of one, or of one machine");
    }
    if !fault.properties().hits_programs {
        let kinds: Vec<_> =
            faults::kinds().iter().filter(|it| it.properties().hits_programs).map(|it| it.kind()).collect();
        fields
            .wrong("on", format!("this fault works only on members; the faults for programs are {}", kinds.join(", ")));
    }
    if fault.cut().is_some_and(|cut| !cut.shape.is_symmetric()) {
        fields.wrong("shape", "this shape applies only between members; expected isolate, one_way_in or one_way_out");
    }
}

fn check_cut(fields: &Fields, fault: &dyn Fault, target: Target, nodes: usize) {
    let Some(cut) = fault.cut() else { return };
    if cut.links.nodes() && nodes < cut.shape.nodes_min() {
        let expected = format!("expected a cluster of at least {} nodes, not {nodes}", cut.shape.nodes_min());
        fields.wrong("shape", expected);
    }
    if cut.links.clients() && !cut.shape.is_symmetric() {
        let expected = "this shape applies only between members; use links = nodes, or the shape isolate, \
                        one_way_in or one_way_out";
        fields.wrong("links", expected);
    }
    if target == Target::All && cut.shape != Shape::Isolate {
        fields.wrong("shape", "expected isolate, because all nodes are targets");
    }
}

/// Whether a quorum remains while only this fault is active.
fn leaves_quorum(fault: &dyn Fault, target: Target, nodes: usize) -> bool {
    let numbers = numbers(nodes.min(NODES_MAX));
    let targets = if target == Target::All { &numbers[..] } else { &numbers[..1] };
    let cut = fault.cut().filter(|cut| nodes >= cut.shape.nodes_min());
    let cuts = cut.map(|cut| cut.between_nodes(targets, numbers.len(), Order(0))).unwrap_or_default();
    let is_disabled = |number: NodeNumber| fault.properties().disables_target && targets.contains(&number);
    quorum_remains(&numbers, |number| !is_disabled(number), |from, to| cuts.contains(&(from, to)))
}
