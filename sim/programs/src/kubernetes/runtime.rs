//! The container runtime of the simulated node. Each pod gets a guest machine, on which its containers run.
use std::{cell::RefCell, collections::BTreeMap, path::PathBuf, rc::Rc, time::Duration};

use detcd_guest::{Container, Disk, Exit, Part, Volume, Volumes};
use detcd_kubernetes::kubelet::{ContainerConfig, Mount, Runtime, Sandbox, SandboxConfig, Started, VolumeSource};
use detcd_sim_core::faults::programs::ProgramMachine;
use detcd_world::{executor::SimTime, seed::Seed};

use super::{KUBELET, containers};
use crate::{
    Programs,
    calls::Calls,
    guest::{Guest, START_TIME},
    host::Naming,
};

/// Clones share their state.
#[derive(Clone)]
pub struct GuestRuntime {
    programs: Programs,
    /// The scenario's folder.
    folder: PathBuf,
    volumes: Volumes,
    state: Rc<RefCell<State>>,
}

#[derive(Default)]
struct State {
    /// The volumes that outlive their pods, each with the pods that have mounted it.
    persistent: BTreeMap<String, (Volume, Vec<Guest>)>,
    /// The namespace in which each name of a pod was first used.
    namespaces: BTreeMap<String, String>,
    /// The calls by the names of machines. A pod that is created again goes on with the numbers of its predecessor.
    calls: BTreeMap<String, Calls>,
    containers: u64,
}

struct PodMachine {
    runtime: GuestRuntime,
    guest: Guest,
    seed: Seed,
    /// The disk of the machine itself, with which those of the containers share their journal.
    disk: Disk,
    group: u32,
    volumes: RefCell<BTreeMap<String, Mounted>>,
    containers: RefCell<BTreeMap<String, Launched>>,
}

struct Mounted {
    volume: Volume,
    source: VolumeSource,
    /// The machine's number of power losses when the volume was created.
    power_losses: u64,
}

struct Launched {
    program: String,
    is_main: bool,
    at: Duration,
}

impl GuestRuntime {
    pub fn new(programs: Programs, folder: PathBuf) -> GuestRuntime {
        GuestRuntime { programs, folder, volumes: Volumes::default(), state: Rc::default() }
    }
}

impl Runtime for GuestRuntime {
    fn has_image(&self, image: &str) -> bool {
        self.programs.0.images.program_for(image).is_some()
    }

    fn create(&self, config: SandboxConfig) -> Result<Rc<dyn Sandbox>, String> {
        let SandboxConfig { namespace, name, image, address, hostname, domains, host_aliases, group } = config;
        let program = self.programs.0.images.program_for(&image).expect("the kubelet has asked for the image");
        let State { namespaces, calls, .. } = &mut *self.state.borrow_mut();
        let name = match *namespaces.entry(name.clone()).or_insert(namespace.clone()) == namespace {
            true => format!("{}:{name}", program.name),
            false => format!("{}:{name}.{namespace}", program.name),
        };
        let seed = self.programs.0.seed.child(&name, address.to_bits().into());
        let mut setup = self.programs.describe_next_machine(program, &name, address, seed);
        setup.calls = calls.entry(name).or_insert(setup.calls).clone();
        setup.naming = Naming { hostname, domains, aliases: host_aliases, ..setup.naming };
        let installation = self.programs.with_run_settings(program.installation(1, &self.folder)?, seed);
        let disk = Disk::sharing(&self.volumes, &installation, self.programs.record_host_files(program, &self.folder));
        let disk = disk.map_err(|error| error.to_string())?;
        let guest = self.programs.register(setup, Ok((None, disk.clone())));
        guest.start();
        let runtime = self.clone();
        Ok(Rc::new(PodMachine {
            runtime,
            guest,
            seed,
            disk,
            group,
            volumes: RefCell::default(),
            containers: RefCell::default(),
        }))
    }

    fn note(&self, text: &str) {
        tracing::info!(target: "programs", "{KUBELET} {text}");
        self.programs.log().note(KUBELET, text);
    }

    fn give_up(&self, why: String) {
        self.programs.log().give_up(why);
    }
}

impl PodMachine {
    fn mount(&self, Mount { path, volume, sub_path }: &Mount) -> Result<(PathBuf, Volume), String> {
        let volumes = self.volumes.borrow();
        let unknown = || format!("its volume {volume} is of a kind that is not simulated; use a claim or an emptyDir");
        let part = self.disk.part_of(&volumes.get(volume).ok_or_else(unknown)?.volume, sub_path);
        Ok((path.clone(), part.map_err(|error| error.to_string())?))
    }

    fn try_to_start(&self, config: &ContainerConfig) -> Result<Started, String> {
        let GuestRuntime { programs, folder, state, .. } = &self.runtime;
        let program = programs.0.images.program_for(&config.image).expect("the kubelet has asked for the image");
        programs.record_host_files(program, folder);
        let (command, installation) = containers::launch(program, config, folder)?;
        let mounts = config.mounts.iter().map(|mount| self.mount(mount)).collect::<Result<_, _>>()?;
        let disk = self.disk.of_container(&programs.with_run_settings(installation, self.seed), mounts);
        state.borrow_mut().containers += 1;
        let number = state.borrow().containers;
        let container = Container { number, disk: disk.map_err(|it| it.to_string())?, groups: config.groups.clone() };
        let control = self.guest.control().expect("the kubelet starts containers only while the machine is up");
        let main = control.spawn(command.clone(), container.clone(), Part::Main);
        let launched =
            Launched { program: program.name.clone(), is_main: config.is_main, at: SimTime::current().now() };
        self.containers.borrow_mut().insert(config.name.clone(), launched);
        programs.0.images.has_started(&program.name);
        if config.is_main {
            self.guest.main_container_started(&main);
        }
        let first = main.clone();
        let exec = move |words: &[String]| {
            let command = containers::with_words(&command, words).filter(|_| first.ending().is_none())?;
            Some(control.spawn(command, container.clone(), Part::Exec))
        };
        Ok(Started { main, exec: Rc::new(exec) })
    }
}

impl Sandbox for PodMachine {
    fn is_up(&self) -> bool {
        self.guest.control().is_some()
    }

    fn power_losses(&self) -> u64 {
        self.guest.power_losses()
    }

    fn set_volume(&self, name: &str, source: VolumeSource) -> Result<(), String> {
        let power_losses = self.power_losses();
        let mut volumes = self.volumes.borrow_mut();
        let is_in_memory = source == VolumeSource::Empty { is_in_memory: true };
        let old = volumes.get(name).filter(|old| !is_in_memory || old.power_losses == power_losses);
        let new = || self.disk.new_volume(self.group);
        let volume = match (old, &source) {
            (Some(old), VolumeSource::Projected(_)) if old.source != source => old.volume.clone(),
            (Some(_), _) => return Ok(()),
            (None, VolumeSource::Persistent(id)) => {
                let persistent = &mut self.runtime.state.borrow_mut().persistent;
                let (volume, pods) = persistent.entry(id.clone()).or_insert_with(|| (new(), Vec::new()));
                pods.retain(|pod| !pod.is_done());
                pods.iter().for_each(|pod| pod.shares_volume_with(&self.guest));
                pods.push(self.guest.clone());
                volume.clone()
            }
            (None, _) => new(),
        };
        if let VolumeSource::Projected(files) = &source {
            let wall = self.runtime.programs.0.settings.wall + SimTime::current().now();
            self.disk.project(&volume, files, wall).map_err(|error| format!("its volume {name}: {error}"))?;
            self.guest.control().inspect(|control| control.wake());
        }
        volumes.insert(name.to_owned(), Mounted { volume, source, power_losses });
        Ok(())
    }

    fn start(&self, config: ContainerConfig) -> Result<Started, String> {
        let explain = |why| format!("the container {} of {} does not start: {why}", config.name, self.guest.name());
        self.try_to_start(&config).map_err(explain)
    }

    fn has_ended(&self, container: &str, exit: Exit, was_stopped: bool) {
        let Launched { program, is_main, at } = self.containers.borrow_mut().remove(container).expect("it has started");
        if exit != Exit::Code(0) && !was_stopped && SimTime::current().now() < at + START_TIME {
            self.runtime.programs.0.images.has_failed_at_once(&program);
        }
        self.guest.container_ended(container, is_main, exit, was_stopped);
    }

    fn is_to_be_evicted(&self) -> bool {
        self.guest.is_to_be_evicted()
    }

    fn mark_evicted(&self) {
        self.guest.mark_evicted();
    }

    fn remove(&self) {
        self.guest.remove();
    }
}
