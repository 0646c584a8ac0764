//! Leads one pod through its life: its volumes and its machine, its init containers, its other containers, and its end.
use std::{net::Ipv4Addr, rc::Rc, sync::Arc, time::Duration};

use serde_json::Value;

use super::{
    config,
    container::{Container, Role, Surroundings},
    references::References,
    runtime::{Node, Sandbox},
    volumes::{self, Tokens},
};
use crate::json::{is_being_deleted, items, name_of, seconds, text};

pub struct Pod {
    /// The latest version of the object.
    pub object: Arc<Value>,
    /// Whether the API server has removed the object.
    pub is_gone: bool,
    pub address: Ipv4Addr,
    pub admitted_at: Duration,
    /// The init containers, followed by the regular ones.
    pub containers: Vec<Container>,
    pub stage: Stage,
    /// Whether the pod has got as far as to have an address.
    pub has_network: bool,
    /// Whether the pod was ended by its `activeDeadlineSeconds`.
    pub is_overdue: bool,
    pub tokens: Tokens,
    pub sandbox: Option<Rc<dyn Sandbox>>,
    power_losses: u64,
    /// The version of the cache from which the volumes were last filled.
    volumes_version: Option<u64>,
    /// The reason that was last recorded for the wait of the pod.
    obstacle: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Creating,
    Running,
    Stopping { deadline: Duration },
    Finished,
}

impl Pod {
    pub fn new(object: Arc<Value>, address: Ipv4Addr, now: Duration) -> Pod {
        let role = |spec: &Value| if spec["restartPolicy"] == "Always" { Role::Sidecar } else { Role::Init };
        let init = items(&object["spec"]["initContainers"]).iter().map(role).enumerate();
        let regular = items(&object["spec"]["containers"]).iter().map(|_| Role::Regular).enumerate();
        Pod {
            containers: init.chain(regular).map(|(index, role)| Container::new(role, index)).collect(),
            object,
            is_gone: false,
            address,
            admitted_at: now,
            stage: Stage::Creating,
            has_network: false,
            is_overdue: false,
            tokens: Tokens::new(),
            sandbox: None,
            power_losses: 0,
            volumes_version: None,
            obstacle: None,
        }
    }

    pub fn with_role(&self, role: Role) -> impl Iterator<Item = &Container> {
        self.containers.iter().filter(move |container| container.role == role)
    }

    /// Returns the position of the first container for which a program runs. A regular container is preferred.
    pub fn main_container(&self, node: &Node) -> Option<usize> {
        let runs = |index: &usize| node.runtime.has_image(text(&self.containers[*index].spec(&self.object)["image"]));
        (0..self.containers.len()).filter(runs).min_by_key(|index| self.containers[*index].role != Role::Regular)
    }

    /// Returns the audience of a token that the pod needs before its machine can start.
    pub fn missing_token(&self, node: &Node) -> Option<&str> {
        self.main_container(node).filter(|_| self.sandbox.is_none() && self.stage != Stage::Finished)?;
        volumes::audiences(&self.object).find(|audience| !self.tokens.contains_key(*audience))
    }

    /// Takes the next steps that are due.
    pub fn advance(&mut self, node: &Node) {
        if self.stage == Stage::Finished {
            return;
        }
        self.each_container(node, |container, surroundings| {
            container.observe(surroundings);
            true
        });
        match self.deadline(node.now()) {
            Some(deadline) => self.stop(node, deadline),
            None if node.now() < self.admitted_at + node.start_time || self.missing_token(node).is_some() => {}
            None => match self.prepare(node) {
                Ok(()) => self.run(node),
                Err(why) => node.runtime.give_up(format!("the pod {} cannot run: {why}", name_of(&self.object))),
            },
        }
    }

    /// Visits the containers in their order, until `visit` returns false.
    fn each_container(&mut self, node: &Node, visit: impl Fn(&mut Container, Surroundings) -> bool) {
        let references = References { cache: &node.cache, pod: &self.object, address: self.address };
        let surroundings = Surroundings { node, references, sandbox: self.sandbox.as_deref() };
        self.containers.iter_mut().all(|container| visit(container, surroundings));
    }

    /// Returns the end of the grace period, if the pod has to stop.
    fn deadline(&mut self, now: Duration) -> Option<Duration> {
        let pod = &*self.object;
        let earlier = if let Stage::Stopping { deadline } = self.stage { Some(deadline) } else { None };
        let is_done = self.with_role(Role::Regular).all(|it| it.is_over(pod))
            || self.with_role(Role::Init).any(|it| it.is_over(pod) && !it.has_succeeded())
            || ["Succeeded", "Failed"].contains(&text(&pod["status"]["phase"]));
        let is_late = seconds(&pod["spec"]["activeDeadlineSeconds"]).is_some_and(|it| self.admitted_at + it <= now);
        self.is_overdue |= is_late && !is_done && earlier.is_none();
        let grace = [&pod["metadata"]["deletionGracePeriodSeconds"], &pod["spec"]["terminationGracePeriodSeconds"]];
        let grace = grace.into_iter().find_map(seconds).filter(|_| !self.is_gone).unwrap_or_default();
        let stops = is_done || is_late || self.is_gone || is_being_deleted(pod);
        stops.then_some(now + grace).into_iter().chain(earlier).min()
    }

    /// Sidecars stop after the other containers, in reverse order, as far as the grace period allows.
    fn stop(&mut self, node: &Node, deadline: Duration) {
        self.stage = Stage::Stopping { deadline };
        let Some(last) = self.containers.iter().rfind(|container| container.is_running()) else {
            self.sandbox.take().inspect(|sandbox| sandbox.remove());
            self.stage = Stage::Finished;
            return;
        };
        let last = last.spec(&self.object)["name"].clone();
        self.each_container(node, |container, surroundings| {
            let is_last = container.spec(surroundings.references.pod)["name"] == last;
            if container.role != Role::Sidecar || is_last || deadline <= node.now() {
                container.stop(surroundings, deadline);
            }
            true
        });
    }

    /// Creates the machine once all volumes can be mounted, and keeps their files up to date.
    fn prepare(&mut self, node: &Node) -> Result<(), String> {
        if let Some(power_losses) =
            self.sandbox.as_ref().map(|it| it.power_losses()).filter(|it| *it > self.power_losses)
        {
            // After a reboot, the kubelet creates the sandbox anew, and so runs the init containers again.
            self.power_losses = power_losses;
            self.volumes_version = None;
            self.containers.iter_mut().filter(|it| it.role == Role::Init).for_each(|it| it.is_due = true);
        }
        let main = self.main_container(node);
        let is_current = self.volumes_version.replace(node.cache.version()) == Some(node.cache.version());
        if is_current || (self.stage == Stage::Running && main.is_none()) {
            return Ok(());
        }
        let object = self.object.clone();
        let references = References { cache: &node.cache, pod: &object, address: self.address };
        let source = |volume| volumes::source(references, &self.tokens, volume);
        let sources = Vec::from_iter(volumes::mounted(&object).map(|volume| (text(&volume["name"]), source(volume))));
        if let Some((name, Err(why))) = sources.iter().find(|(_, it)| it.is_err() && self.stage == Stage::Creating) {
            self.note_obstacle(node, format!("its volume {name} cannot be mounted: {why}"));
            return Ok(());
        }
        self.stage = Stage::Running;
        self.has_network = true;
        if let Some(main) = main.filter(|_| self.sandbox.is_none()).map(|index| &mut self.containers[index]) {
            main.is_main = true;
            self.sandbox =
                Some(node.runtime.create(config::of_sandbox(references, text(&main.spec(&object)["image"])))?);
        }
        let Some(sandbox) = &self.sandbox else { return Ok(()) };
        // A volume keeps its files when its Secret or its ConfigMap is deleted.
        let mut sources = sources.into_iter().filter_map(|(name, source)| Some((name, source.ok()??)));
        sources.try_for_each(|(name, source)| sandbox.set_volume(name, source))
    }

    fn run(&mut self, node: &Node) {
        if self.stage != Stage::Running || self.sandbox.as_ref().is_some_and(|sandbox| !sandbox.is_up()) {
            return;
        }
        let is_initialized = self.with_role(Role::Regular).any(Container::is_running);
        self.each_container(node, |container, surroundings| {
            container.keep_running(surroundings);
            match container.role {
                Role::Init => container.has_succeeded() && !container.is_due,
                Role::Sidecar => container.state.has_started || is_initialized,
                Role::Regular => true,
            }
        });
        if let Some((reason, message)) = self.containers.iter().find_map(|it| it.state.obstacle.as_ref()) {
            self.note_obstacle(node, format!("of {reason}: {message}"));
        }
    }

    fn note_obstacle(&mut self, node: &Node, why: String) {
        if self.obstacle.as_ref() != Some(&why) {
            node.runtime.note(&format!("cannot start {}, because {why}", name_of(&self.object)));
            self.obstacle = Some(why);
        }
    }
}
