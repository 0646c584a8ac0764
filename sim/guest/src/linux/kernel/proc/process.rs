//! The files in `/proc/PID` and `/proc/PID/task/TID`.
use crate::linux::{
    abi::{Answer, Fd, Pid, Refused},
    clock::TICK_NS,
    fs::{Generated, Ids, Mount},
    kernel::{
        Kernel,
        process::{Identity, Limit, Process, Zombie},
    },
};

/// Every process claims to have this much memory, because the real amount differs from run to run.
const RESIDENT_KIB: u64 = 64 << 10;
const VIRTUAL_KIB: u64 = 1 << 20;
/// The end of the first thread's stack, when addresses are not randomized.
const STACK_END: u64 = 0x7fff_ffff_f000;
const NAMES: &str = "auxv cgroup cmdline comm coredump_filter cwd environ exe fd io limits maps mountinfo mounts net \
                     oom_score_adj root smaps smaps_rollup stat statm status task";
const USAGE: &str = "Rss: 0 kB\nPss: 0 kB\nPrivate_Dirty: 0 kB\nSwap: 0 kB\n";
const IO: &str = "rchar: 0\nwchar: 0\nsyscr: 0\nsyscw: 0\nread_bytes: 0\nwrite_bytes: 0\ncancelled_write_bytes: 0\n";
/// The name and the unit of each resource limit.
const LIMITS: [(&str, &str); 16] = [
    ("cpu time", "seconds"),
    ("file size", "bytes"),
    ("data size", "bytes"),
    ("stack size", "bytes"),
    ("core file size", "bytes"),
    ("resident set", "bytes"),
    ("processes", "processes"),
    ("open files", "files"),
    ("locked memory", "bytes"),
    ("address space", "bytes"),
    ("file locks", "locks"),
    ("pending signals", "signals"),
    ("msgqueue size", "bytes"),
    ("nice priority", ""),
    ("realtime priority", ""),
    ("realtime timeout", "us"),
];

/// What `stat` and `status` say about a thread, or about a process that has ended.
struct Summary {
    id: Pid,
    identity: Identity,
    name: String,
    state: &'static str,
    uid: Ids,
    gid: Ids,
    threads: usize,
    started_ns: u64,
    cpu_ns: u64,
}

/// Returns the file with this path below the directory of a process or a thread.
pub fn generate(kernel: &Kernel, id: Pid, path: &[&str]) -> Answer<Option<Generated>> {
    let process =
        kernel.processes.values().find(|process| process.identity.pid == id || process.threads.contains_key(&id));
    let summary =
        process.map(|process| Summary::of(process, id)).or_else(|| kernel.zombies.get(&id).map(Summary::of_zombie));
    let Some(summary) = summary else { return Ok(None) };
    let text = match (path, process) {
        ([], _) => return Ok(Some(Generated::Directory(NAMES.split(' ').map(str::to_owned).collect()))),
        (["stat"], _) => summary.stat(),
        (["status"], _) => summary.status(),
        (["comm"], _) => summary.name + "\n",
        (["cmdline"], None) => String::new(),
        (_, None) => return Ok(None),
        (_, Some(process)) => return of_running(kernel, process, path),
    };
    Ok(Some(Generated::File(text.into())))
}

fn of_running(kernel: &Kernel, process: &Process, path: &[&str]) -> Answer<Option<Generated>> {
    let Process { image, settings, descriptors, threads, .. } = process;
    let file = |text: &str| Generated::File(text.into());
    Ok(Some(match path {
        ["task"] => Generated::Directory(threads.keys().map(Pid::to_string).collect()),
        ["task", tid, rest @ ..] => match tid.parse() {
            Ok(tid) if threads.contains_key(&tid) => return generate(kernel, tid, rest),
            _ => return Ok(None),
        },
        ["fd"] => Generated::Directory(descriptors.iter().map(|(fd, _)| fd.0.to_string()).collect()),
        ["fd", fd] => match descriptors.get(Fd(fd.parse().unwrap_or(-1))) {
            Ok(descriptor) => Generated::Link(descriptor.file.path.clone(), Some(descriptor.file.inode.clone())),
            Err(_) => return Ok(None),
        },
        ["exe"] => Generated::Link(image.path.clone(), Some(image.inode.clone())),
        ["cwd"] => Generated::Link(settings.directory.path(), Some(settings.directory.clone())),
        ["root"] => Generated::Link("/".into(), None),
        [name @ ("mounts" | "net")] => Generated::Link(format!("/proc/{name}").into(), None),
        [name @ ("cmdline" | "environ")] => Generated::File(image.tracee.proc_file(name)),
        ["auxv"] => Generated::File(image.tracee.auxiliary_vector.clone()),
        ["maps"] => file(&maps(kernel, process, "")),
        ["smaps"] => file(&maps(kernel, process, USAGE)),
        ["smaps_rollup"] => file(&format!("00400000-{STACK_END:x} ---p 00000000 00:00 0 [rollup]\n{USAGE}")),
        ["statm"] => file(&format!("{} {1} 0 0 0 {1} 0\n", VIRTUAL_KIB / 4, RESIDENT_KIB / 4)),
        ["limits"] => file(&limits(&settings.limits)),
        ["mountinfo"] => file(&Mount::info()),
        ["io"] => file(IO),
        ["cgroup"] => file("0::/\n"),
        ["coredump_filter"] => file("00000033\n"),
        ["oom_score_adj"] => file("0\n"),
        // These exist only in a kernel with auditing, a security module or user namespaces. `ctty` is Cygwin's.
        ["ctty" | "loginuid" | "attr" | "uid_map" | "gid_map"] => return Ok(None),
        _ => return Err(Refused(libc::ENOENT)),
    }))
}

/// Formats the process's memory mappings as in `/proc/PID/maps`, and appends `details` after each one.
fn maps(kernel: &Kernel, process: &Process, details: &str) -> String {
    let mut text = String::new();
    for mut mapping in process.image.tracee.mappings() {
        if let Some(path) = kernel.mapped_paths.get(&mapping.name) {
            mapping.name.clone_from(path);
        }
        text.extend([&mapping.to_string(), details]);
    }
    text
}

fn limits(limits: &[Limit]) -> String {
    let line = |name: &str, soft: &str, hard: &str, unit: &str| format!("{name:25} {soft:20} {hard:20} {unit:10}\n");
    let value = |limit: u64| if limit == u64::MAX { "unlimited".to_owned() } else { limit.to_string() };
    let rows = LIMITS
        .iter()
        .zip(limits)
        .map(|((name, unit), limit)| line(&format!("Max {name}"), &value(limit.soft), &value(limit.hard), unit));
    [line("Limit", "Soft Limit", "Hard Limit", "Units")].into_iter().chain(rows).collect()
}

impl Summary {
    fn of(process: &Process, id: Pid) -> Summary {
        let thread = process.threads.get(&id);
        let state = match thread.and_then(|thread| thread.wait()) {
            _ if process.is_stopped => "T (stopped)",
            Some(_) => "S (sleeping)",
            None => "R (running)",
        };
        Summary {
            id,
            identity: process.identity,
            name: String::from_utf8_lossy(thread.map_or(process.name(), |thread| &thread.name)).into(),
            state,
            uid: process.settings.user.uid,
            gid: process.settings.user.gid,
            threads: process.threads.len(),
            started_ns: process.started_ns,
            cpu_ns: process.cpu_ns,
        }
    }

    fn of_zombie(zombie: &Zombie) -> Summary {
        let Zombie { identity, uid, started_ns, cpu_ns, .. } = *zombie;
        let uid = Ids { real: uid, effective: uid, saved: uid };
        let name = String::from_utf8_lossy(&zombie.name).into();
        Summary { id: identity.pid, identity, name, state: "Z (zombie)", uid, gid: uid, threads: 1, started_ns, cpu_ns }
    }

    /// See `proc_pid_stat(5)`.
    fn stat(&self) -> String {
        let Summary { id, identity: Identity { parent, group, session, .. }, name, state, threads, .. } = self;
        let times = format!("{} 0 0 0 20 0 {threads} 0 {}", self.cpu_ns / TICK_NS, self.started_ns / TICK_NS);
        let memory = format!("{} {} {} 0 0 {}", VIRTUAL_KIB << 10, RESIDENT_KIB / 4, u64::MAX, STACK_END - 16);
        format!(
            "{id} ({name}) {state:.1} {parent} {group} {session} 0 -1 0 0 0 0 0 {times} {memory}{}\n",
            " 0".repeat(24)
        )
    }

    /// See `proc_pid_status(5)`.
    fn status(&self) -> String {
        let Summary { id, identity: Identity { pid, parent, .. }, name, state, threads, .. } = self;
        let [uid, gid] = [self.uid, self.gid]
            .map(|Ids { real, effective, saved }| format!("{real}\t{effective}\t{saved}\t{effective}"));
        format!(
            "Name:\t{name}\nState:\t{state}\nTgid:\t{pid}\nPid:\t{id}\nPPid:\t{parent}\nTracerPid:\t0\nUid:\t{uid}\n\
             Gid:\t{gid}\nVmPeak:\t{VIRTUAL_KIB} kB\nVmSize:\t{VIRTUAL_KIB} kB\nVmHWM:\t{RESIDENT_KIB} kB\n\
             VmRSS:\t{RESIDENT_KIB} kB\nVmSwap:\t0 kB\nThreads:\t{threads}\nCpus_allowed:\t3\nCpus_allowed_list:\t0-1\n\
             Mems_allowed:\t00000001\nvoluntary_ctxt_switches:\t0\nnonvoluntary_ctxt_switches:\t0\n"
        )
    }
}
