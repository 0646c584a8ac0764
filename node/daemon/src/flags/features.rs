//! The features of etcd 3.6 that `--feature-gates` turns on and off (`server/features/etcd_features.go`).
use std::collections::BTreeMap;

use detcd_node::config::{self, parse_switch};

use super::{Result, values::Values};

/// The `(gate, stage)` pairs for the gates that switch all alpha or all beta features at once. These gates do not
/// affect a feature that is set by name.
const STAGES: [(&str, &str); 2] = [("AllAlpha", "ALPHA"), ("AllBeta", "BETA")];

struct Feature {
    name: &'static str,
    /// The feature's maturity, as etcd labels it.
    stage: &'static str,
    default: bool,
    /// The flag that controlled this feature before etcd 3.6. It is set only for features that detcd implements.
    former: Option<&'static str>,
    /// Whether only the default is accepted.
    is_fixed: bool,
}

const fn implemented(name: &'static str, former: &'static str) -> Feature {
    Feature { name, stage: "ALPHA", default: false, former: Some(former), is_fixed: false }
}

/// Describes a feature whose gate has no effect, because it concerns a part of etcd that detcd does not have.
const fn without_effect(name: &'static str, stage: &'static str, default: bool) -> Feature {
    Feature { name, stage, default, former: None, is_fixed: false }
}

const FEATURES: &[Feature] = &[
    implemented("CompactHashCheck", "experimental-compact-hash-check-enabled"),
    implemented("InitialCorruptCheck", "experimental-initial-corrupt-check"),
    implemented("LeaseCheckpoint", "experimental-enable-lease-checkpoint"),
    // As in etcd 3.6, lease checkpoints are always persistent.
    implemented("LeaseCheckpointPersist", "experimental-enable-lease-checkpoint-persist"),
    Feature { name: "SetMemberLocalAddr", stage: "ALPHA", default: false, former: None, is_fixed: true },
    without_effect("StopGRPCServiceOnDefrag", "ALPHA", false),
    without_effect("TxnModeWriteWithSharedBuffer", "BETA", true),
];

impl Values {
    /// Returns the state of each feature. It is set by `--feature-gates`, or by the flag that the feature had before
    /// etcd 3.6.
    pub fn features(&self) -> Result<Vec<config::Feature>> {
        let gates = self.gates()?;
        let state = |feature: &Feature| {
            let former = feature.former.filter(|flag| self.is_given(flag)).map(|flag| self.switch(flag)).transpose()?;
            let of_stage =
                STAGES.iter().find(|(_, stage)| *stage == feature.stage).and_then(|(name, _)| gates.get(*name));
            let is_enabled =
                gates.get(feature.name).copied().or(former).or(of_stage.copied()).unwrap_or(feature.default);
            if feature.is_fixed && is_enabled != feature.default {
                return Err(format!(
                    "{}: {}={is_enabled} is not implemented; leave it out",
                    self.shown("feature-gates"),
                    feature.name
                ));
            }
            Ok(config::Feature { name: feature.name, stage: feature.stage, is_enabled })
        };
        // etcd's metrics also list `AllAlpha` and `AllBeta` as features.
        let stages =
            STAGES.map(|(name, stage)| Ok(config::Feature { name, stage, is_enabled: gates.get(name) == Some(&true) }));
        stages.into_iter().chain(FEATURES.iter().map(state)).collect()
    }

    pub fn feature(&self, name: &str) -> Result<bool> {
        Ok(self.features()?.iter().any(|feature| feature.name == name && feature.is_enabled))
    }

    fn gates(&self) -> Result<BTreeMap<String, bool>> {
        let shown = self.shown("feature-gates");
        let names = Vec::from_iter(FEATURES.iter().map(|feature| feature.name));
        let read = |gate: String| {
            let parsed =
                gate.split_once('=').and_then(|(name, value)| Some((name.trim(), parse_switch(value.trim())?)));
            let (name, value) =
                parsed.ok_or_else(|| format!("{shown}: {gate:?} does not have the form Name=true or Name=false"))?;
            if !names.contains(&name) && STAGES.iter().all(|(all, _)| *all != name) {
                return Err(format!("{shown}: there is no feature {name:?}; etcd 3.6 has {}", names.join(", ")));
            }
            Ok((name.to_owned(), value))
        };
        self.list("feature-gates").into_iter().map(read).collect()
    }
}
