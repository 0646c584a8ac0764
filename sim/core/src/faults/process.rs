//! Process faults and power losses.
use std::convert::Infallible;

use detcd_history::{Event, ExitKind, NodeNumber};
use detcd_world::seed::TryRng;
use regex_lite::Regex;
use tonic::async_trait;

use super::{
    Effect, Fault, FaultFields, Properties,
    programs::{ProgramMachine, ProgramProcess},
};
use crate::faults::context::Injection;

pub fn kinds() -> Vec<Box<dyn Fault>> {
    vec![
        Box::new(PowerLoss { torn: true }),
        Box::new(Kill::default()),
        Box::new(Stop::default()),
        Box::new(Pause::default()),
    ]
}

pub fn lasting() -> Vec<Box<dyn Fault>> {
    vec![Box::new(Kill::default()), Box::new(Pause::default())]
}

const PROCESS_DOC: &str = "If the target is a program, this regular expression makes the fault hit only one of the \
    program's processes. The seed picks a process whose command line matches. If there is none, the fault has no \
    effect.";
const DISABLING: Properties = Properties { disables_target: true, ..Properties::OF_ANY_MACHINE };

#[derive(Debug, Clone)]
pub struct PowerLoss {
    pub torn: bool,
}

#[async_trait]
impl Fault for PowerLoss {
    fn kind(&self) -> &'static str {
        "power_loss"
    }

    fn description(&self) -> &'static str {
        "The machine loses power, and data that was not synced is lost. The machine boots again when the fault ends."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "If true, each sector that was not synced may or may not survive, so writes can be torn. If false, \
                   all data that was not synced is lost.";
        fields.flag("torn", doc, &mut self.torn);
    }

    fn properties(&self) -> Properties {
        DISABLING
    }

    fn effect(&self) -> Option<Effect> {
        Some(Effect::Crash { power_loss: true, is_torn: self.torn })
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        if let Some(guest) = injection.guest {
            let torn = self.torn.then(|| injection.seed.child(guest.name(), 0));
            return injection.stop_guest_until_end(guest, |guest| guest.power_off(torn)).await;
        }
        let cluster = &injection.context.cluster;
        let power_off = |target: NodeNumber| match self.torn {
            true => cluster.power_off(target, &mut injection.seed.child("torn", target.0 as u64).rng()),
            false => cluster.power_off(target, &mut Zeros),
        };
        injection.stop_until_end(power_off).await
    }
}

/// A random number generator that returns only zeros. With it, a power loss keeps nothing that was not synced.
pub struct Zeros;

impl TryRng for Zeros {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(0)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(0)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        bytes.fill(0);
        Ok(())
    }
}

#[derive(Debug, Clone, Default)]
pub struct Kill {
    pub process: Option<Regex>,
}

#[async_trait]
impl Fault for Kill {
    fn kind(&self) -> &'static str {
        "kill"
    }

    fn description(&self) -> &'static str {
        "The process is killed, as by SIGKILL, and starts again when the fault ends. What it has written survives, \
         even if it was not synced."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "The process gets SIGKILL, and only the program itself can replace it. If the chosen process is the \
                   program's first process, the fault hits the whole program.";
        fields.pattern("process", &format!("{PROCESS_DOC} {doc}"), &mut self.process);
    }

    fn process(&self) -> Option<&Regex> {
        self.process.as_ref()
    }

    fn properties(&self) -> Properties {
        DISABLING
    }

    fn effect(&self) -> Option<Effect> {
        Some(Effect::Crash { power_loss: false, is_torn: true })
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        if let Some(pattern) = &self.process {
            let Some(process) = injection.choose_process(pattern) else { return 0 };
            if !process.is_first() {
                process.kill();
                injection.wait_for_end().await;
                return 1;
            }
        }
        if let Some(guest) = injection.guest {
            return injection.stop_guest_until_end(guest, ProgramMachine::kill).await;
        }
        injection.stop_until_end(|target| injection.context.cluster.kill(target, injection.seed)).await
    }
}

#[derive(Debug, Clone, Default)]
pub struct Stop {
    process: Option<Regex>,
}

const STOPPED: &[ExitKind] = &[ExitKind::Stopped];

#[async_trait]
impl Fault for Stop {
    fn kind(&self) -> &'static str {
        "stop"
    }

    fn description(&self) -> &'static str {
        "The process gets SIGTERM, and starts again when the fault ends. If it has not exited by then, it is killed \
         first."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "The process gets SIGTERM. If it still runs when the fault ends, it gets SIGKILL. Only the program \
                   itself can replace it. If the chosen process is the program's first process, the fault hits the \
                   whole program.";
        fields.pattern("process", &format!("{PROCESS_DOC} {doc}"), &mut self.process);
    }

    fn process(&self) -> Option<&Regex> {
        self.process.as_ref()
    }

    fn properties(&self) -> Properties {
        DISABLING
    }

    fn effect(&self) -> Option<Effect> {
        Some(Effect::Stop)
    }

    /// Asks the target processes to shut down gracefully. Returns how many of them exited before the fault ended.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        if let Some(pattern) = &self.process {
            let Some(process) = injection.choose_process(pattern) else { return 0 };
            if !process.is_first() {
                process.ask_to_stop();
                injection.wait_for_end().await;
                return u64::from(!process.kill());
            }
        }
        if let Some(guest) = injection.guest {
            guest.hold();
            guest.ask_to_stop();
            injection.wait_for_end().await;
            let is_late = guest.kill();
            guest.release();
            return u64::from(!is_late);
        }
        let cluster = &injection.context.cluster;
        for target in injection.targets {
            cluster.allow_exit(*target, STOPPED);
            cluster.ask_to_stop(*target);
        }
        injection.wait_for_end().await;
        let mut stopped = 0;
        for target in injection.targets {
            stopped += u64::from(cluster.exit(*target).is_some_and(|exit| exit.kind == ExitKind::Stopped));
            cluster.kill(*target, injection.seed);
            cluster.restart_exited(*target);
            cluster.restart(*target);
            cluster.forbid_exit(*target, STOPPED);
        }
        stopped
    }
}

#[derive(Debug, Clone, Default)]
pub struct Pause {
    pub process: Option<Regex>,
}

#[async_trait]
impl Fault for Pause {
    fn kind(&self) -> &'static str {
        "pause"
    }

    fn description(&self) -> &'static str {
        "The process is frozen until the fault ends, as by SIGSTOP or a long garbage collection. Its clocks keep \
         running."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "The process gets SIGSTOP when the fault begins, and SIGCONT when the fault ends. The other \
                   processes keep running.";
        fields.pattern("process", &format!("{PROCESS_DOC} {doc}"), &mut self.process);
    }

    fn process(&self) -> Option<&Regex> {
        self.process.as_ref()
    }

    fn properties(&self) -> Properties {
        DISABLING
    }

    fn effect(&self) -> Option<Effect> {
        Some(Effect::Pause)
    }

    /// Pauses the target processes. Returns how many of them stayed paused until the fault ended.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        if let Some(pattern) = &self.process {
            let Some(process) = injection.choose_process(pattern) else { return 0 };
            process.pause();
            injection.wait_for_end().await;
            return process.resume().into();
        }
        if let Some(guest) = injection.guest {
            let pause = guest.pause();
            injection.wait_for_end().await;
            return u64::from(pause.is_some_and(|pause| guest.resume(pause)));
        }
        let cluster = &injection.context.cluster;
        let pause = |target: &NodeNumber| Some((*target, cluster.pause(*target)?));
        let pauses: Vec<_> = injection.targets.iter().filter_map(pause).collect();
        injection.wait_for_end().await;
        pauses.into_iter().filter(|(target, pause)| cluster.resume(*target, *pause)).count() as u64
    }
}

impl Injection<'_> {
    /// Picks one of the target's processes whose command line matches.
    fn choose_process(&self, pattern: &Regex) -> Option<Box<dyn ProgramProcess>> {
        let guest = self.guest?;
        let mut matching = guest.processes(pattern);
        if matching.is_empty() {
            let text = format!("has no process that matches '{pattern}'");
            self.context.recorder.record(Event::Note { program: guest.name().into(), text: text.into() });
            return None;
        }
        let place = self.seed.child("process", 0).draws().below(matching.len() as u64);
        Some(matching.swap_remove(place as usize))
    }

    /// Calls `stop` for each target, and restarts the targets when the fault ends. No other fault can restart them
    /// earlier. `stop` must return whether the target had a running process. Returns how many processes were stopped.
    async fn stop_until_end(&self, stop: impl Fn(NodeNumber) -> bool) -> u64 {
        let cluster = &self.context.cluster;
        let stopped = self.targets.iter().filter(|target| {
            cluster.block_start(**target);
            stop(**target)
        });
        let stopped = stopped.count();
        self.wait_for_end().await;
        for target in self.targets {
            cluster.unblock_start(*target);
            cluster.restart(*target);
        }
        stopped as u64
    }

    async fn stop_guest_until_end(
        &self,
        guest: &dyn ProgramMachine,
        stop: impl FnOnce(&dyn ProgramMachine) -> bool,
    ) -> u64 {
        guest.hold();
        let was_running = stop(guest);
        self.wait_for_end().await;
        guest.release();
        was_running.into()
    }
}
