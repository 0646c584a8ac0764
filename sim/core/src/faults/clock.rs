//! Faults of clocks.
use detcd_history::Event;
use detcd_world::{clock::SimClock, host::Machine};
use tonic::async_trait;

use super::{
    Effect, Fault, FaultFields, Properties,
    fields::{HOUR_MS, REQUIRED},
    programs::ProgramMachine,
};
use crate::{faults::context::Injection, fields::Span, monitor::recorder::Recorder};

pub fn kinds() -> Vec<Box<dyn Fault>> {
    vec![Box::new(ClockDrift { ppm: REQUIRED }), Box::new(ClockJump { ms: REQUIRED })]
}

/// Tells the checkers how fast this machine's clock runs from now on.
pub fn record_drift(recorder: &Recorder, machine: &Machine) {
    recorder.record(Event::Drift { node: machine.number, ppm: machine.clock.drift_ppm().into() });
}

#[derive(Debug, Clone)]
struct ClockDrift {
    ppm: Span,
}

#[async_trait]
impl Fault for ClockDrift {
    fn kind(&self) -> &'static str {
        "clock_drift"
    }

    fn description(&self) -> &'static str {
        "The target's clock runs fast or slow until the fault ends."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "The clock gains this many microseconds a second. A negative number makes the clock run slow.";
        fields.span("ppm", doc, -500_000..=500_000, &mut self.ppm);
    }

    fn properties(&self) -> Properties {
        Properties::OF_ANY_MACHINE
    }

    fn effect(&self) -> Option<Effect> {
        Some(Effect::Drift { ppm: self.ppm.min })
    }

    /// Makes the targets' clocks drift. Returns how many of these clocks were read during the fault.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let ppm = self.ppm.number() as i32;
        injection.distort_clocks(|clock| clock.add_drift(ppm), |clock| clock.add_drift(-ppm), SimClock::reads).await
    }
}

#[derive(Debug, Clone)]
struct ClockJump {
    ms: Span,
}

#[async_trait]
impl Fault for ClockJump {
    fn kind(&self) -> &'static str {
        "clock_jump"
    }

    fn description(&self) -> &'static str {
        "The target's wall clock jumps, and jumps back when the fault ends. Its monotonic clock is not affected."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "The wall clock jumps forward by this many milliseconds. A negative number is a jump into the past.";
        fields.span("ms", doc, -10_000 * HOUR_MS..=10_000 * HOUR_MS, &mut self.ms);
    }

    fn properties(&self) -> Properties {
        Properties::OF_ANY_MACHINE
    }

    /// Makes the targets' wall clocks jump. Returns how many of these clocks were read during the fault.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let ms = self.ms.number();
        injection.distort_clocks(|clock| clock.jump_wall(ms), |clock| clock.jump_wall(-ms), SimClock::wall_reads).await
    }
}

impl Injection<'_> {
    /// Distorts the targets' clocks until the fault ends. Returns how many of the clocks were read during the fault.
    /// `reads` returns a clock's count of reads.
    async fn distort_clocks(
        &self,
        distort: impl Fn(&SimClock),
        restore: impl Fn(&SimClock),
        reads: impl Fn(&SimClock) -> u64,
    ) -> u64 {
        let machines: Vec<_> = self.targets.iter().map(|target| &self.context.cluster.node(*target).machine).collect();
        let record = || machines.iter().for_each(|machine| record_drift(&self.context.recorder, machine));
        let clocks: Vec<_> =
            machines.iter().map(|machine| &machine.clock).chain(self.guest.map(ProgramMachine::clock)).collect();
        let before: Vec<_> = clocks.iter().map(|clock| reads(clock)).collect();
        clocks.iter().for_each(|clock| distort(clock));
        record();
        self.wait_for_end().await;
        clocks.iter().for_each(|clock| restore(clock));
        record();
        clocks.iter().zip(before).filter(|(clock, before)| reads(clock) > *before).count() as u64
    }
}
