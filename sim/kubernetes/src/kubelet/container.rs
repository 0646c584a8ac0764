//! Starts, stops and restarts one container of a pod.
//!
//! A container for whose image no program runs is a *stand-in*. It is ready at once, and ends by the clock.
use std::{cell::RefCell, rc::Rc, time::Duration};

use detcd_world::executor::{self, Process};
use serde_json::Value;

use super::{
    config,
    handlers::Handlers,
    log::Log,
    probes::{self, Health},
    references::References,
    runtime::{Node, Sandbox, exit_code},
};
use crate::json::{name_of, seconds, text};

/// The second restart waits this long, and each further one twice as long (`initialCrashLoopBackOff`).
const BACKOFF: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// A container always gets this long after SIGTERM (`minimumGracePeriodInSeconds`).
const GRACE_MIN: Duration = Duration::from_secs(2);
const KILLED: i32 = 128 + libc::SIGKILL;
const TERMINATED: i32 = 128 + libc::SIGTERM;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Init,
    /// An init container that keeps running beside the regular ones.
    Sidecar,
    Regular,
}

/// All that the status of a container depends on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    pub starts: u32,
    /// The image of the last start.
    pub image: String,
    pub running_since: Option<Duration>,
    pub has_started: bool,
    pub is_ready: bool,
    /// The reason and the message, if the container should run and cannot.
    pub obstacle: Option<(&'static str, String)>,
    /// The last termination, and the one before it.
    pub ended: Option<Termination>,
    pub ended_before: Option<Termination>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Termination {
    pub exit_code: i32,
    pub started_at: Duration,
    pub finished_at: Duration,
}

/// What a container needs of its pod.
#[derive(Clone, Copy)]
pub struct Surroundings<'a> {
    pub node: &'a Node,
    pub references: References<'a>,
    pub sandbox: Option<&'a dyn Sandbox>,
}

pub struct Container {
    pub role: Role,
    /// The position in the pod's list of containers, or in that of its init containers.
    index: usize,
    pub is_main: bool,
    pub state: State,
    running: Option<Running>,
    /// Whether the container has to run again, no matter how it has ended.
    pub is_due: bool,
    backoff: Duration,
    /// The logs of the last start, and of the one before it.
    pub logs: [Option<Rc<RefCell<Log>>>; 2],
}

enum Running {
    /// The stand-in ends at this time with this exit code.
    StandIn(Duration, i32),
    Real(Real),
}

struct Real {
    handlers: Rc<Handlers>,
    health: Rc<Health>,
    /// Owns the tasks of the probes and of the hooks.
    tasks: Process,
    /// The end of the grace period, once the container is being stopped.
    deadline: Option<Duration>,
}

impl Container {
    pub fn new(role: Role, index: usize) -> Container {
        Container {
            role,
            index,
            is_main: false,
            state: State::default(),
            running: None,
            is_due: true,
            backoff: Duration::ZERO,
            logs: [None, None],
        }
    }

    pub fn spec<'a>(&self, pod: &'a Value) -> &'a Value {
        &pod["spec"][if self.role == Role::Regular { "containers" } else { "initContainers" }][self.index]
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns `None` unless a program runs in the container.
    pub fn handlers(&self) -> Option<&Handlers> {
        if let Some(Running::Real(real)) = &self.running { Some(&real.handlers) } else { None }
    }

    pub fn has_succeeded(&self) -> bool {
        !self.is_running() && self.state.ended.is_some_and(|ended| ended.exit_code == 0)
    }

    /// Whether the container has ended, and its restart policy does not start it again.
    pub fn is_over(&self, pod: &Value) -> bool {
        let restarts = match (self.role, text(&pod["spec"]["restartPolicy"])) {
            (Role::Sidecar, _) | (Role::Regular, "Always") => true,
            (_, "Never") => false,
            _ => !self.has_succeeded(),
        };
        !self.is_running() && !self.is_due && !restarts
    }

    /// Takes in what has happened to a container that runs.
    pub fn observe(&mut self, Surroundings { node, references, sandbox }: Surroundings) {
        let now = node.now();
        let name = text(&self.spec(references.pod)["name"]);
        let subject = || format!("the container {name} of {}", name_of(references.pod));
        let exit_code = match &self.running {
            Some(Running::StandIn(at, exit_code)) if *at <= now => *exit_code,
            Some(Running::Real(Real { handlers, health, tasks, deadline })) => {
                let main = &handlers.started.main;
                let mut log = self.logs[0].as_ref().expect("each start has a log").borrow_mut();
                main.take_output().iter().for_each(|(output, bytes)| log.append(now, *output, bytes));
                health
                    .complaints
                    .take()
                    .iter()
                    .for_each(|it| node.runtime.note(&format!("probes {}, and {it}", subject())));
                self.state.has_started = health.has_started.get();
                self.state.is_ready = health.is_ready.get();
                let exit = match main.ending() {
                    None => return,
                    Some(Err(why)) => return node.runtime.give_up(format!("{} does not start: {why}", subject())),
                    Some(Ok(exit)) => exit,
                };
                tasks.kill();
                sandbox.inspect(|sandbox| sandbox.has_ended(name, exit, deadline.is_some()));
                exit_code(exit)
            }
            _ => return,
        };
        self.running = None;
        self.logs[0].iter().for_each(|log| log.borrow_mut().complete(now));
        let started_at = self.state.running_since.take().expect("the container has run");
        self.state.ended_before = self.state.ended.replace(Termination { exit_code, started_at, finished_at: now });
        self.state.has_started = false;
        self.state.is_ready = false;
        if now - started_at > 2 * BACKOFF_MAX {
            self.backoff = Duration::ZERO;
        }
    }

    /// Starts the container if it should run. Stops it if a probe has failed, or if its image has changed.
    pub fn keep_running(&mut self, surroundings: Surroundings) {
        let pod = surroundings.references.pod;
        let spec = self.spec(pod);
        let has_changed = self.state.starts > 0 && spec["image"] != self.state.image;
        if has_changed {
            self.backoff = Duration::ZERO;
        }
        let has_failed = matches!(&self.running, Some(Running::Real(real)) if real.health.has_failed.get());
        if self.is_running() && (has_changed || has_failed) {
            self.is_due |= has_changed || pod["spec"]["restartPolicy"] != "Never";
            let probe = &spec[if self.state.has_started { "livenessProbe" } else { "startupProbe" }];
            let grace = [probe, &pod["spec"]].iter().find_map(|it| seconds(&it["terminationGracePeriodSeconds"]));
            self.stop(surroundings, surroundings.node.now() + grace.unwrap_or_default());
        } else if !self.is_running() && !self.is_over(pod) {
            self.state.obstacle = self.start(surroundings).err();
            self.observe(surroundings);
        }
    }

    fn start(
        &mut self,
        Surroundings { node, references, sandbox }: Surroundings,
    ) -> Result<(), (&'static str, String)> {
        let now = node.now();
        let spec = self.spec(references.pod);
        if self.state.ended.is_some_and(|ended| now < ended.finished_at + self.backoff) {
            let message = format!("back-off {:?} restarting failed container={}", self.backoff, text(&spec["name"]));
            return Err(("CrashLoopBackOff", message));
        }
        let config =
            config::of_container(references, spec, self.is_main).map_err(|why| ("CreateContainerConfigError", why))?;
        self.state.image.clone_from(&config.image);
        let running = match sandbox.filter(|_| node.runtime.has_image(&config.image)) {
            Some(sandbox) => {
                let started = sandbox.start(config).inspect_err(|why| node.runtime.give_up(why.clone()));
                let started = started.map_err(|why| ("CreateContainerError", why))?;
                let handlers =
                    Handlers { spec: spec.clone(), started, address: references.address, net: node.net.clone() };
                Running::Real(Real::new(handlers))
            }
            None if self.role == Role::Init => Running::StandIn(now, 0),
            None if self.is_job(references.pod) => Running::StandIn(now + node.run_time, 0),
            None => Running::StandIn(Duration::MAX, 0),
        };
        if self.state.starts > 0 {
            self.backoff = (2 * self.backoff).clamp(BACKOFF, BACKOFF_MAX);
        }
        self.state.starts += 1;
        self.state.running_since = Some(now);
        self.state.has_started = matches!(running, Running::StandIn(..));
        self.state.is_ready = self.state.has_started;
        self.running = Some(running);
        self.is_due = false;
        self.logs[1] = self.logs[0].replace(Rc::default());
        Ok(())
    }

    fn is_job(&self, pod: &Value) -> bool {
        self.role == Role::Regular && pod["spec"]["restartPolicy"] != "Always"
    }

    /// Asks the container to stop, and kills it at the deadline. A further call can only bring the deadline forward.
    pub fn stop(&mut self, Surroundings { node, references, .. }: Surroundings, deadline: Duration) {
        let now = node.now();
        let code = if self.is_job(references.pod) { TERMINATED } else { 0 };
        match &mut self.running {
            Some(Running::StandIn(at, exit_code)) => {
                let ends = [(*at, *exit_code), (now + node.start_time, code), (deadline.max(now + GRACE_MIN), KILLED)];
                (*at, *exit_code) = ends.into_iter().min().expect("there are three");
            }
            Some(Running::Real(real)) if real.deadline.is_none_or(|earlier| deadline < earlier) => {
                real.stop(deadline.saturating_sub(now));
                real.deadline = Some(deadline);
            }
            _ => {}
        }
    }
}

impl Real {
    fn new(handlers: Handlers) -> Real {
        let real = Real { handlers: Rc::new(handlers), health: Rc::default(), tasks: Process::empty(), deadline: None };
        let handlers = real.handlers.clone();
        let health = real.health.clone();
        real.tasks.spawn(async move { probes::run(&handlers, &health).await });
        real
    }

    /// Follows `killContainer`. The hook `preStop` takes its time from the grace period, and its result is ignored.
    fn stop(&self, grace: Duration) {
        let handlers = self.handlers.clone();
        let is_first = self.deadline.is_none();
        self.tasks.spawn(async move {
            let time = executor::SimTime::current();
            let deadline = time.now() + grace;
            if is_first {
                executor::timeout(grace, handlers.run(&handlers.spec["lifecycle"]["preStop"])).await;
                handlers.started.main.signal(libc::SIGTERM);
            }
            time.sleep_until(deadline.max(time.now() + GRACE_MIN)).await;
            handlers.started.main.signal(libc::SIGKILL);
        });
    }
}
