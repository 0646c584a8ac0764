//! Runs the members as guests, that is, as real binaries on the simulated network and clocks.
use std::{collections::BTreeMap, io, path::Path, time::Duration};

use detcd_history::{Event, ExitKind, NodeNumber};
use detcd_programs::{Guest, Programs};
use detcd_sim_core::{
    faults::{
        context::change_count,
        programs::{Paused, ProgramMachine},
    },
    monitor::{recorder::Recorder, target::numbers},
    scenario::{Cluster, programs::ProgramOptions},
};
use detcd_world::{
    addresses::node_ip,
    disk::{FaultId, FaultSpan, IoKind, Paths},
    net::SimNet,
};

use super::members::{Binary, Members, PowerLoss, flags, started};

pub struct Guests {
    all: Vec<Machine>,
    net: SimNet,
    recorder: Recorder,
    /// Each link that is cut, with the number of faults that cut it.
    cuts: BTreeMap<(NodeNumber, NodeNumber), u32>,
}

struct Machine {
    guest: Guest,
    pause: Option<Paused>,
    /// The fault that makes writes fail. While it lasts, a member that exits stays down.
    failure: Option<FaultId>,
    /// Whether the member is running according to the events recorded in the history.
    is_started: bool,
}

impl Guests {
    /// Starts the members. A member that exits by itself fails the run, as any guest does.
    pub fn start(cluster: &Cluster, binary: &Binary, programs: &Programs, net: SimNet) -> Guests {
        let machine = |node: NodeNumber| {
            let mut options = ProgramOptions {
                name: node.to_string(),
                restart_ms: 0,
                ..ProgramOptions::new(binary.path.display().to_string())
            };
            options.command.extend_from_slice(flags(node, cluster, binary, Path::new(".")).args());
            Machine {
                guest: programs.add(&options, 1, node_ip(node.0), Path::new(".")),
                pause: None,
                failure: None,
                is_started: false,
            }
        };
        let all = numbers(cluster.nodes).into_iter().map(machine).collect();
        let mut guests = Guests { all, net, recorder: programs.log().recorder().clone(), cuts: BTreeMap::new() };
        numbers(cluster.nodes).into_iter().for_each(|node| guests.start_guest(node));
        guests
    }

    fn start_guest(&mut self, node: NodeNumber) {
        self.notice_exit(node);
        let machine = &mut self.all[node.0 - 1];
        if !std::mem::replace(&mut machine.is_started, true) {
            self.recorder.record(started(node));
            if let Some(fault) = machine.failure.take() {
                machine.guest.disk().faults().remove_fault(fault);
                machine.guest.release();
            }
            machine.guest.start();
        }
    }
}

impl Members for Guests {
    fn start_member(&mut self, node: NodeNumber) -> io::Result<()> {
        self.start_guest(node);
        Ok(())
    }

    fn runs(&self, node: NodeNumber) -> bool {
        self.all[node.0 - 1].guest.is_running()
    }

    fn kill(&mut self, node: NodeNumber, power_loss: Option<PowerLoss>) {
        self.notice_exit(node);
        let machine = &mut self.all[node.0 - 1];
        if std::mem::take(&mut machine.is_started) {
            self.recorder.record(Event::Killed { node, power_loss: power_loss.is_some() });
            match power_loss {
                Some(PowerLoss { is_torn, seed }) => machine.guest.power_off(is_torn.then_some(seed)),
                None => machine.guest.kill(),
            };
        }
    }

    fn ask_to_stop(&mut self, node: NodeNumber) {
        self.all[node.0 - 1].guest.ask_to_stop();
    }

    fn set_paused(&mut self, node: NodeNumber, is_paused: bool) {
        let Machine { guest, pause, .. } = &mut self.all[node.0 - 1];
        let next = if is_paused { guest.pause() } else { None };
        if let Some(before) = std::mem::replace(pause, next) {
            guest.resume(before);
        }
    }

    fn fail_writes(&mut self, node: NodeNumber) -> io::Result<()> {
        let Machine { guest, failure, .. } = &mut self.all[node.0 - 1];
        failure.get_or_insert_with(|| {
            guest.hold();
            let lasting = FaultSpan::Until(Duration::MAX);
            guest.disk().faults().add_error(IoKind::Write, lasting, Paths::all(), libc::EIO)
        });
        Ok(())
    }

    fn cut(&mut self, links: &[(NodeNumber, NodeNumber)], is_cut: bool) -> io::Result<()> {
        for link @ (from, to) in links {
            change_count(&mut self.cuts, *link, if is_cut { 1 } else { -1 });
            let change = if self.cuts.contains_key(link) { SimNet::cut_link } else { SimNet::restore_link };
            change(&self.net, node_ip(from.0), node_ip(to.0));
        }
        Ok(())
    }

    fn notice_exit(&mut self, node: NodeNumber) {
        let machine = &mut self.all[node.0 - 1];
        if !machine.guest.is_running() && std::mem::take(&mut machine.is_started) {
            self.recorder.record(Event::Exited { node, kind: ExitKind::Other });
        }
    }

    fn end(&mut self) -> Vec<(NodeNumber, String)> {
        self.all.iter().for_each(|machine| _ = machine.guest.kill());
        Vec::new()
    }
}
