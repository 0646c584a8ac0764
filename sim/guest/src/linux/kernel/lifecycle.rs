//! Creates and ends threads and processes. See `clone(2)` and `_exit(2)`.
use std::{iter, rc::Rc};

use super::{
    INIT, Kernel,
    futex::{ALL_BITS, Scope},
    pending::{SIGNAL_MAX, SigInfo},
    process::{Change, Identity, Image, Process, Zombie},
    thread::{OnSignal, Thread},
};
use crate::{
    Exit,
    linux::{
        abi::{Address, Answer, Flags, Pid, Refused, bits_if, ensure},
        tracee::{Registers, Tid},
        wait::{ANY_EVENT, Waiter, Wakeup},
    },
};

/// The simulated time that the creation of a process takes.
const FORK_NS: u64 = 200_000;
/// The most threads that a machine can have, so that a fork bomb does not reach the host.
const THREADS_MAX: usize = 4096;
/// The JVM has asked for the features of the CPU after about 400 system calls.
const CPUID_TURNS: u32 = 2_000;

#[derive(Default)]
pub struct CloneArgs {
    /// The flags, with the exit signal in the lowest byte.
    pub flags: Flags,
    pub stack: Address,
    pub parent_tid: Address,
    pub child_tid: Address,
    pub tls: Address,
}

impl Kernel {
    /// Creates a thread or a process, and returns its id.
    pub fn clone_thread(&mut self, args: &CloneArgs) -> Answer {
        use libc::{
            CLONE_CHILD_CLEARTID, CLONE_CHILD_SETTID, CLONE_PARENT_SETTID, CLONE_SETTLS, CLONE_THREAD, CLONE_VM,
        };
        const COMMON: i32 =
            libc::CSIGNAL | CLONE_VM | CLONE_SETTLS | CLONE_PARENT_SETTID | CLONE_CHILD_SETTID | CLONE_CHILD_CLEARTID;
        const IGNORED: i32 = libc::CLONE_SYSVSEM | libc::CLONE_DETACHED | libc::CLONE_UNTRACED | libc::CLONE_IO;
        const THREAD: i32 = CLONE_THREAD | libc::CLONE_SIGHAND | libc::CLONE_FILES | libc::CLONE_FS;
        if self.has_waited() {
            return Ok(self.call().progress as i64);
        }
        let flags = args.flags;
        ensure(flags.0 & libc::CSIGNAL <= SIGNAL_MAX, libc::EINVAL)?;
        ensure(!flags.has(CLONE_THREAD) || flags.has(libc::CLONE_SIGHAND), libc::EINVAL)?;
        ensure(!flags.has(libc::CLONE_SIGHAND) || flags.has(CLONE_VM), libc::EINVAL)?;
        if self.processes.values().map(|process| process.threads.len()).sum::<usize>() >= THREADS_MAX {
            return Err(Refused(libc::EAGAIN));
        }
        self.last_id += 1;
        let id = self.last_id;
        match flags.0 & !(COMMON | IGNORED) {
            THREAD => {
                self.trap_cpuid();
                let real = self.process().image.tracee.start_thread(self.thread().real)?;
                let thread = Box::new(self.copy_thread(real, args));
                self.process_mut().threads.insert(id, thread);
            }
            rest if rest & !(libc::CLONE_VFORK | libc::CLONE_PIDFD | libc::CLONE_PARENT) == 0 => self.fork(id, args)?,
            _ => return Err(Refused(libc::EPERM)),
        }
        if flags.has(CLONE_CHILD_SETTID) {
            self.find_process(id)?.image.tracee.write(args.child_tid, &id.to_le_bytes());
        }
        if flags.has(CLONE_PARENT_SETTID) {
            self.process().image.tracee.write(args.parent_tid, &id.to_le_bytes());
        }
        if !flags.has(libc::CLONE_VFORK) {
            return Ok(id.into());
        }
        let wakeup = Rc::<Wakeup>::default();
        self.find_process(id)?.vfork_parent = Some(wakeup.clone());
        self.call().progress = id as usize;
        self.wait(wakeup, None, OnSignal::Finish)
    }

    /// Lets the host trap `cpuid` for a while, if it can. That instruction is patched in files, but the JVM generates
    /// it when it starts. The trap makes each system call slower by a tenth, so it lasts only for [`CPUID_TURNS`].
    fn trap_cpuid(&mut self) {
        if self.process().image.cpuid_turns.is_none() {
            let traps = self.process().image.tracee.trap_cpuid(self.thread().real, true);
            self.process_mut().image.cpuid_turns = Some(bits_if(traps, CPUID_TURNS));
        }
    }

    pub fn count_turn_for_cpuid(&mut self) {
        let Process { image, threads, .. } = self.process_mut();
        let Some(turns @ 1..) = &mut image.cpuid_turns else { return };
        *turns -= 1;
        if *turns == 0 {
            threads.values().for_each(|thread| _ = image.tracee.trap_cpuid(thread.real, false));
        }
    }

    fn copy_thread(&self, real: Tid, args: &CloneArgs) -> Thread {
        let CloneArgs { flags, stack, tls, child_tid, .. } = *args;
        let parent = self.thread();
        let rsp = if stack.is_null() { parent.registers.rsp } else { stack.0 };
        let fs_base = if flags.has(libc::CLONE_SETTLS) { tls.0 } else { parent.registers.fs_base };
        Thread {
            blocked: parent.blocked,
            alt_stack: bits_if(!flags.has(libc::CLONE_VM) || flags.has(libc::CLONE_VFORK), parent.alt_stack),
            clear_tid: bits_if(flags.has(libc::CLONE_CHILD_CLEARTID), child_tid),
            ..Thread::new(real, Registers { rax: 0, rsp, fs_base, ..parent.registers }, parent.name.clone())
        }
    }

    fn fork(&mut self, pid: Pid, args: &CloneArgs) -> Answer<()> {
        let Process { identity, image, settings, descriptors, .. } = self.process();
        let tracee = image.tracee.fork(self.thread().real, args.flags.has(libc::CLONE_VM), pid)?;
        let thread = self.copy_thread(tracee.first_thread(), args);
        let code = if args.flags.has(libc::CLONE_VM) { image.code.clone() } else { Rc::new((*image.code).clone()) };
        let image =
            Image { tracee, code, inode: image.inode.clone(), path: image.path.clone(), is_own: false, ..*image };
        let parent = if args.flags.has(libc::CLONE_PARENT) { identity.parent } else { self.pid };
        let mut child =
            Process::new(Identity { pid, parent, ..*identity }, image, settings.clone(), thread, self.clock.now_ns);
        child.descriptors = descriptors.clone();
        child.exit_signal = args.flags.0 & libc::CSIGNAL;
        child.settings.options.remove(&libc::PR_SET_CHILD_SUBREAPER);
        if args.flags.has(libc::CLONE_PIDFD) {
            let fd = self.install_object(child.pidfd.clone(), "[pidfd]", Flags(libc::O_CLOEXEC))?;
            self.put(args.parent_tid, fd as i32)?;
        }
        self.processes.insert(pid, child);
        self.spend(FORK_NS);
        Ok(())
    }

    /// Ends the current thread. If it is the last one, the process ends with this code.
    pub fn end_thread(&mut self, code: i32) {
        if self.process().threads.len() == 1 {
            return self.end_process(Exit::Code(code));
        }
        let tid = self.tid;
        let Thread { real, clear_tid, robust_list, .. } = *self.thread();
        // A detached thread may have freed this memory.
        let _ = self.abandon_mutexes(tid, robust_list);
        if !clear_tid.is_null() && self.put(clear_tid, 0_u32).is_ok() {
            self.wake_futex(clear_tid, Scope::Shared, 1, ALL_BITS);
        }
        self.process().image.tracee.end_thread(real);
        self.process_mut().threads.remove(&tid);
    }

    /// Cleans up before the current process loses its address space through an exit or an `execve`.
    pub(super) fn release_memory(&mut self) {
        let mut lists = Vec::new();
        for (tid, thread) in &mut self.process_mut().threads {
            thread.call = None;
            lists.push((*tid, thread.robust_list));
        }
        for (tid, list) in lists {
            let _ = self.abandon_mutexes(tid, list); // Linux also ignores a damaged list.
        }
        self.process_mut().vfork_parent.take().into_iter().for_each(Waiter::wake);
    }

    pub fn end_process(&mut self, exit: Exit) {
        if let Exit::Signal(signal) = exit {
            self.note_crash(signal);
        }
        self.release_memory();
        self.close_all(|_, _| true);
        let process = self.processes.remove(&self.pid).expect("the current process lives");
        process.pidfd.end();
        if self.pid == self.first {
            self.exit = Some(exit);
        }
        self.end_spawned(exit);
        self.hand_over_children(process.identity);
        let zombie = Zombie {
            identity: process.identity,
            exit,
            name: process.name().to_vec(),
            uid: process.settings.user.uid.real,
            started_ns: process.started_ns,
            cpu_ns: process.cpu_ns + process.children_cpu_ns,
            pidfd: process.pidfd,
        };
        self.report_end(zombie, process.exit_signal);
    }

    /// Gives the children of a process that has ended to the nearest subreaper, or else to [`INIT`].
    fn hand_over_children(&mut self, ended: Identity) {
        let parent_of = |identity: Identity| self.processes.get(&identity.parent);
        let mut ancestors = iter::successors(parent_of(ended), |process| parent_of(process.identity));
        let reaper = ancestors.find(|process| process.settings.options.get(&libc::PR_SET_CHILD_SUBREAPER) > Some(&0));
        let reaper = reaper.map_or(INIT, |process| process.identity.pid);
        let children: Vec<_> = self.identities().filter(|child| child.parent == ended.pid).collect();
        for Identity { pid, .. } in children {
            if let Some(child) = self.processes.get_mut(&pid) {
                child.identity.parent = reaper;
                let signal = child.parent_death_signal;
                self.send_signal(pid, None, SigInfo::from_process(signal, libc::SI_USER, ended.pid, 0));
            } else if let Some(mut zombie) = self.zombies.remove(&pid) {
                zombie.identity.parent = reaper;
                self.report_end(zombie, libc::SIGCHLD);
            }
        }
    }

    fn report_end(&mut self, zombie: Zombie, signal: i32) {
        let Identity { pid, parent, .. } = zombie.identity;
        let Some(process) = self.processes.get(&parent) else { return };
        process.children.wake(ANY_EVENT);
        let action = process.action(libc::SIGCHLD);
        self.send_signal(parent, None, SigInfo { signal, ..Change::Ended(zombie.exit).info(pid, zombie.uid) });
        if !action.is_ignore() && !action.has(libc::SA_NOCLDWAIT) {
            self.zombies.insert(pid, zombie);
        }
    }
}
