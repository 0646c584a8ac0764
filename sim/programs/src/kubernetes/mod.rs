//! Starts a Kubernetes control plane as guests, each part when the parts that it needs are ready. `detcd-kubernetes`
//! has the parts themselves.
//!
//! `launches` has their commands. `runtime` runs the pods whose images are among the `images`, with the commands that
//! `containers` makes.
mod containers;
mod images;
mod launches;
mod runtime;

use std::{path::Path, time::Duration};

use detcd_history::{Event, Stamped};
use detcd_kubernetes::{
    self as kubernetes, Balancer, CertManager, Client, Rival, Server, Services,
    kubelet::{Kubelet, Node},
};
use detcd_sim_core::{
    faults::programs::ProgramMachine,
    scenario::programs::{KubernetesOptions, Step},
};
use detcd_world::{
    executor::{self, SimTime},
    net::ProcessNet,
};

pub use self::images::Images;
use self::runtime::GuestRuntime;
use super::{Programs, Shared, guest::Guest, log::Log, version_4};

/// The interval at which the state of a guest is looked at.
const LOOK: Duration = Duration::from_millis(100);
/// The name under which the kubelet's notes appear in reports.
const KUBELET: &str = "kubelet";
/// A step waits at most this long for a webhook, because the step itself may supply what the webhook's pod lacks.
const WEBHOOK_TIME: Duration = Duration::from_secs(30);

/// The machines that wait for the API servers.
struct ControlPlane {
    run: Programs,
    options: KubernetesOptions,
    manager: Vec<Guest>,
    steps: Vec<Guest>,
    /// The machines of the user's programs.
    programs: Vec<Guest>,
}

impl Programs {
    /// Returns a line to append to a failure if a pod's program has never started, or has failed at each start.
    pub(crate) fn hint_at_pods(&self) -> String {
        let images = &self.0.images;
        images.untested().filter(|_| images.has_seen_pods()).map(|why| format!("\n  {why}")).unwrap_or_default()
    }

    /// Returns a line that usually says what a pod waits for, or nothing in a run without pods.
    pub(crate) fn last_note_of_kubelet(&self) -> String {
        let note = |stamped: &Stamped| match &stamped.event {
            Event::Note { program, text } if &**program == KUBELET => {
                Some(format!("\n  {} {KUBELET} {text}", stamped.at))
            }
            _ => None,
        };
        let last = self.log().recorder().with(|record| record.history.iter().rev().find_map(note));
        last.filter(|_| self.0.images.has_seen_pods()).unwrap_or_default()
    }

    /// Starts a control plane, and keeps the programs that were added so far from starting before it is ready.
    pub fn start_kubernetes(&self, options: &KubernetesOptions, folder: &Path) {
        let Shared { net, log, hosts, store, balancer, objects, images, settings, .. } = &*self.0;
        let launches = match launches::of(options, !images.is_empty(), folder) {
            Ok(launches) => launches,
            Err(why) => return log.give_up(format!("Kubernetes does not start: {why}")),
        };
        let programs = self.guests();
        hosts.lock().push((kubernetes::HOST.into(), *kubernetes::ADDRESS.ip()));
        self.start_all(&launches, folder);
        let mut servers = self.guests().split_off(programs.len());
        let steps = servers.split_off(servers.len() - options.steps.len());
        let manager = servers.split_off(options.api_servers as usize);
        manager.iter().chain(&steps).chain(&programs).for_each(Guest::hold);
        // The kubelet and the balancer's health checks share one machine.
        let net = net.sockets((*kubernetes::ADDRESS.ip()).into());
        self.0.interceptor.set_rival(Rival { net: net.clone(), balancer: balancer.clone() });
        for (index, guest) in servers.into_iter().enumerate() {
            executor::spawn(check_health(index, guest, balancer.clone(), net.clone(), log.clone()));
        }
        store.read_objects(objects.clone());
        let node = Node {
            runtime: Box::new(GuestRuntime::new(self.clone(), folder.into())),
            cache: objects.clone(),
            net,
            start_time: options.pod_start,
            run_time: options.pod_run,
            wall: settings.wall,
        };
        let plane = ControlPlane { run: self.clone(), options: options.clone(), manager, steps, programs };
        executor::spawn(async move {
            match plane.start_stand_ins(node).await {
                Ok(()) => plane.take_steps().await,
                Err(why) => plane.run.log().give_up(format!("the simulated kubelet cannot register: {why}")),
            }
        });
    }
}

impl ControlPlane {
    async fn start_stand_ins(&self, node: Node) -> Result<(), String> {
        let Shared { balancer, images, log, .. } = &*self.run.0;
        let [mut client, mut other] = [(); 2].map(|()| Client::new(node.net.clone(), balancer.clone()));
        Kubelet::register(&mut client).await?;
        if self.options.has_cert_manager && !images.is_empty() {
            CertManager::register(&mut other).await?;
            executor::spawn(CertManager(node.cache.clone()).run(other));
        }
        log.note(KUBELET, "finds the control plane ready");
        Kubelet::start(node, client);
        Ok(())
    }

    /// The controller manager starts after the first manifests. If a CustomResourceDefinition came later, its garbage
    /// collector would learn of that resource only after 30 seconds.
    async fn take_steps(&self) {
        let mut manager = self.manager.iter();
        let mut programs = self.programs.iter();
        let mut steps = self.options.steps.iter().zip(&self.steps);
        for (step, guest) in steps.by_ref().take(self.options.setup_steps()) {
            if !step.is_setup() || self.unready_webhook().is_some() {
                manager.by_ref().for_each(Guest::release);
            }
            if step.is_test() {
                programs.by_ref().for_each(Guest::release);
            }
            self.take(step, guest).await;
        }
        manager.for_each(Guest::release);
        self.wait_for_webhooks().await;
        programs.for_each(Guest::release);
        self.run.0.startup.steps_are_done();
        let set_up = self.run.0.startup.end().await;
        for (step, guest) in steps {
            SimTime::current().sleep_until(set_up + Duration::from_millis(step.at_ms.unwrap_or(0))).await;
            self.take(step, guest).await;
        }
    }

    async fn take(&self, step: &Step, guest: &Guest) {
        self.wait_for_webhooks().await;
        self.run.log().note(guest.name(), &format!("runs {}", step.describe()));
        self.run.0.startup.step_has_begun(step.describe());
        guest.release();
        while !guest.is_done() {
            executor::sleep(LOOK).await;
        }
    }

    fn unready_webhook(&self) -> Option<String> {
        self.run.services().as_ref().and_then(Services::unready_webhook)
    }

    async fn wait_for_webhooks(&self) {
        let time = SimTime::current();
        let deadline = time.now() + WEBHOOK_TIME;
        while let Some(service) = self.unready_webhook() {
            if time.now() >= deadline {
                return self.run.log().note(KUBELET, &format!("finds no ready pod for the webhook {service}"));
            }
            executor::sleep(LOOK).await;
        }
    }
}

/// Keeps an API server in the balancer from the moment at which it is ready until its process ends.
async fn check_health(index: usize, guest: Guest, balancer: Balancer, net: ProcessNet, log: Log) {
    let server = Server::new(guest.name(), version_4(guest.address()));
    let mut ready_start = None;
    loop {
        let start = guest.start_count();
        if let Some(lines) = guest.last_words_of_failed_start().filter(|_| ready_start.is_none()) {
            return log.give_up(format!("{} does not start; check kubernetes.api_server_flags{lines}", guest.name()));
        }
        if start != ready_start {
            balancer.set(index, None);
            if start.is_some() && kubernetes::is_ready(&net, &server).await {
                ready_start = start;
                balancer.set(index, Some(server.clone()));
            }
        }
        executor::sleep(LOOK).await;
    }
}
