//! What the user says that a store promises.
use crate::{
    messages::{Delivery, MessageOrder, Promises},
    transactions::Isolation,
};

/// A field is `None` if the user has not set it. A check then takes the default of the field's type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Claims {
    pub isolation: Option<Isolation>,
    pub delivery: Option<Delivery>,
    pub message_order: Option<MessageOrder>,
}

impl Claims {
    pub fn is_about_messages(self) -> bool {
        self.delivery.is_some() || self.message_order.is_some()
    }

    pub fn promises(self) -> Promises {
        Promises { delivery: self.delivery.unwrap_or_default(), order: self.message_order.unwrap_or_default() }
    }
}
