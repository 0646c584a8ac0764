//! Starts and ends the containers of a machine. They share its network and its process ids, and each has its own files
//! and outputs.
use std::{mem, rc::Rc};

use super::{INIT, Kernel, SigInfo, process::Spawned};
use crate::{
    Error, Exit, Output, Part,
    container::Spawn,
    linux::{
        abi::{Fd, Flags, Pid},
        files::{Descriptor, File, Lines, Object, Pipe},
        fs::{Kind, OutsideEvent},
    },
};

impl Kernel {
    /// Does what the simulator has asked of the containers since the last call.
    ///
    /// # Errors
    /// Fails if the host cannot run a process.
    pub fn serve_containers(&mut self) -> Result<(), Error> {
        self.control.take_spawns().into_iter().try_for_each(|spawn| self.spawn(spawn))?;
        for spawned in self.spawned.clone() {
            feed(&spawned);
            let signals = mem::take(&mut spawned.child.state.lock().signals);
            signals.into_iter().for_each(|signal| self.signal_spawned(&spawned, signal));
        }
        for OutsideEvent { inode, mask, name } in self.disk.take_outside_events() {
            self.watchers.iter().filter_map(|it| it.upgrade()).for_each(|it| it.notify(inode, mask, 0, name));
        }
        Ok(())
    }

    /// Sends a signal from outside of the machine to its first process, or to the main process of each container.
    pub fn signal_main_processes(&mut self, signal: i32) {
        if self.has_command {
            self.signal_from_outside(self.first, signal);
        }
        for spawned in self.spawned.clone().iter().filter(|spawned| spawned.part == Part::Main) {
            self.signal_spawned(spawned, signal);
        }
    }

    pub fn signal_from_outside(&mut self, pid: Pid, signal: i32) {
        self.send_signal(pid, None, SigInfo::from_process(signal, libc::SI_USER, INIT, 0));
    }

    /// The main process of a real container is the init of its namespace. So it gets SIGTERM only if it handles or
    /// blocks that signal (see `pid_namespaces(7)`).
    fn signal_spawned(&mut self, spawned: &Spawned, signal: i32) {
        let process = &self.processes[&spawned.pid];
        let is_expected = process.action(signal).handler != libc::SIG_DFL as u64
            || process.threads.values().any(|thread| thread.blocked & super::bit(signal) != 0);
        if is_expected || signal == libc::SIGKILL || spawned.part == Part::Exec {
            self.signal_from_outside(spawned.pid, signal);
        }
    }

    fn spawn(&mut self, Spawn { command, container, part, child }: Spawn) -> Result<(), Error> {
        let is_main = |other: &Rc<Spawned>| other.part == Part::Main && other.container.number == container.number;
        if part == Part::Exec && !self.spawned.iter().any(is_main) {
            child.end(Err("the container does not run".into()));
            return Ok(());
        }
        self.last_id += 1;
        self.pid = self.last_id;
        self.tid = self.last_id;
        let outputs = Output::ALL.map(|output| Rc::new(Lines::of_child(self.machine.clone(), &child, part, output)));
        let spawned = Rc::new(Spawned { pid: self.pid, container, part, child, outputs, input: None.into() });
        self.enter(&spawned);
        match self.start(&command, Some(spawned.clone())) {
            Ok(()) => {
                if part == Part::Exec {
                    self.connect_input(&spawned);
                }
                self.spawned.push(spawned);
            }
            Err(Error::Start(why)) => spawned.child.end(Err(why)),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn connect_input(&mut self, spawned: &Spawned) {
        let pipe = Rc::new(Pipe::new());
        let inode = self.create_inode(Kind::Object, libc::S_IFIFO | 0o600);
        self.pipes.insert(inode.number, Rc::downgrade(&pipe));
        spawned.input.replace(Some(pipe.clone().open(Flags(libc::O_WRONLY), false)));
        let path = format!("pipe:[{}]", inode.number).into();
        let file = File::new(Rc::new(pipe.open(Flags::NONE, false)), inode, path, Flags::NONE);
        self.process_mut().descriptors.insert(Fd(0), Descriptor { file, closes_on_exec: false });
    }

    /// Switches to the files and the outputs of the current process's container, if it has one.
    pub fn enter_container(&mut self) {
        let spawned = self.process().settings.spawned.as_ref();
        if let Some(spawned) = spawned.filter(|it| !Rc::ptr_eq(&it.outputs[0], &self.outputs[0])).cloned() {
            self.enter(&spawned);
        }
    }

    fn enter(&mut self, spawned: &Spawned) {
        self.outputs = spawned.outputs.clone();
        self.disk = spawned.container.disk.clone();
        self.disk.enter();
    }

    /// Called when the current process has ended. If it was the main process of a container, kills the others there.
    pub(super) fn end_spawned(&mut self, exit: Exit) {
        let Some(place) = self.spawned.iter().position(|spawned| spawned.pid == self.pid) else { return };
        let ended = self.spawned.remove(place);
        ended.outputs.iter().for_each(|lines| lines.flush());
        ended.child.end(Ok(exit));
        let is_left =
            |other: &Rc<Spawned>| ended.part == Part::Main && other.container.number == ended.container.number;
        let left = self.processes.iter().filter(|(_, process)| process.settings.spawned.iter().any(is_left));
        for pid in Vec::from_iter(left.map(|(pid, _)| *pid)) {
            self.signal_from_outside(pid, libc::SIGKILL);
        }
    }
}

/// Moves as much input into the pipe of a process as fits.
fn feed(spawned: &Spawned) {
    let mut pipe = spawned.input.borrow_mut();
    let mut child = spawned.child.state.lock();
    if let Some(Ok(len)) = pipe.as_ref().filter(|_| !child.input.is_empty()).map(|pipe| pipe.write(&child.input)) {
        child.input.drain(..len);
    }
    pipe.take_if(|_| child.is_input_closed && child.input.is_empty());
}
