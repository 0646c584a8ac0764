//! What a run with programs depends on besides its scenario and its seed, as a repro file records it.
use std::collections::BTreeMap;

use serde::Serialize;

use crate::fields::Fields;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Environment {
    pub simulator: String,
    pub kernel: String,
    pub cpu: String,
    pub images: BTreeMap<String, String>,
    pub files: BTreeMap<String, String>,
}

impl Environment {
    pub(super) fn read(fields: &mut Fields) -> Option<Environment> {
        let doc = "A repro file records here what its programs have depended on. If the run does not fail as it did, \
                   `run` says which of these has changed. The table has no effect on the run.";
        let environment = fields.table("environment", doc, |fields| {
            let mut text = |name, doc| fields.text(name, doc, false).unwrap_or_default();
            Environment {
                simulator: text("simulator", "This is the version of the simulator, and a hash of its binary."),
                kernel: text("kernel", "This is the version of the computer's kernel."),
                cpu: text("cpu", "The programs have seen these features of the processor."),
                images: fields.named_texts("images", "This table has the ID of each image."),
                files: fields.named_texts("files", "This table has a hash of each file that the programs have used."),
            }
        });
        fields.is_set("environment").then_some(environment)
    }
}
