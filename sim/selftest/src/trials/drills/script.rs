//! The scripts in `sim/data/drills`.
use std::{iter, sync::LazyLock};

use detcd_world::seed::Seed;
use serde::Deserialize;

use crate::trials::stage::{
    Stage,
    flag::Flag,
    step::{self, Step},
};

macro_rules! scripts {
    ($name:literal) => {
        LazyLock::new(|| read($name, include_str!(concat!("../../../../data/drills/", $name, ".toml"))))
    };
}

pub static RECOVERY: LazyLock<Vec<Script>> = scripts!("recovery");
pub static TAKEOVER: LazyLock<Vec<Script>> = scripts!("takeover");
pub static BACKUPS: LazyLock<Vec<Script>> = scripts!("backups");

/// The script of a drill. No member runs until a step starts it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Script {
    pub name: String,
    /// The script's weight when a script is picked at random for a round. The default is 1.
    weight: Option<usize>,
    #[serde(default)]
    pub needs: Vec<Need>,
    /// The flags of all members.
    #[serde(default)]
    flags: Vec<Flag>,
    steps: Vec<Step>,
}

/// A condition that an etcd cluster must meet for a script to be played on it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Need {
    ThreeVoters,
    WholeLogs,
    /// The directories of all the cluster's members are available, and no member is a learner.
    OnlyVoters,
}

impl Script {
    pub fn draw(scripts: &[Script], seed: Seed) -> &Script {
        let lots = scripts.iter().flat_map(|script| iter::repeat_n(script, script.weight.unwrap_or(1)));
        seed.child("script", 0).draws().one_of(&Vec::from_iter(lots))
    }

    pub async fn play(&self, mut stage: Stage<'_>) {
        stage.members.iter_mut().for_each(|member| member.set_flags(&self.flags));
        stage.play(&self.steps).await;
    }
}

fn read(name: &str, text: &str) -> Vec<Script> {
    let scripts: Vec<Script> = step::read_scripts(name, text);
    scripts.iter().for_each(|script| step::validate(&script.name, &script.steps));
    scripts
}
