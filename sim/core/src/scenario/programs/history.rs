//! The table `history` of a scenario, which says what the store promises about transactions or messages.
use detcd_anomalies::{Claims, Delivery, Isolation, MessageOrder};

use crate::fields::Fields;

pub fn read_claims(fields: &mut Fields, has_programs: bool) -> Claims {
    let doc = "This table says what your store promises. The run holds the transactions, queues or logs in the history \
               that your programs print to it.";
    let claims = fields.table("history", doc, |fields| Claims {
        isolation: claim(fields, "isolation", "Transactions must have this isolation level.", &Isolation::ALL),
        delivery: claim(fields, "delivery", "A queue or a log must deliver each message this often.", &Delivery::ALL),
        message_order: claim(
            fields,
            "message_order",
            "The messages of a queue or a log must keep this order.",
            &MessageOrder::ALL,
        ),
    });
    if claims.isolation.is_some() && claims.is_about_messages() {
        fields.wrong("history", "a history has either transactions or messages; remove isolation, or the other fields");
    } else if claims != Claims::default() && !has_programs {
        fields.wrong("history", "there is no program that could print a history; add `[[programs]]`");
    }
    claims
}

/// Reads one of `all`, which have their names and descriptions. Returns `None` if the field is not set.
fn claim<T: Copy + Default + PartialEq>(
    fields: &mut Fields,
    name: &'static str,
    doc: &str,
    all: &[(T, &'static str, &str)],
) -> Option<T> {
    let doc = all.iter().fold(doc.to_owned(), |doc, (_, name, meaning)| format!("{doc} `{name}`: {meaning}"));
    let choices = Vec::from_iter(all.iter().map(|(value, name, _)| (*name, *value)));
    Some(fields.choice(name, &doc, &choices, T::default())).filter(|_| fields.is_set(name))
}
