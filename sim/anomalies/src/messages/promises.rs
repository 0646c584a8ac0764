//! What a queue or a log promises about its messages. Every system promises that it invents none.
use std::fmt;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Promises {
    pub delivery: Delivery,
    pub order: MessageOrder,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Delivery {
    #[default]
    AtLeastOnce,
    ExactlyOnce,
    AtMostOnce,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MessageOrder {
    #[default]
    Any,
    Producer,
    Fifo,
}

impl Delivery {
    /// Each promise with its name, and with a sentence that explains it.
    pub const ALL: [(Delivery, &str, &str); 3] = [
        (Delivery::AtLeastOnce, "at-least-once", "No acknowledged message is lost, but a message may come twice."),
        (Delivery::ExactlyOnce, "exactly-once", "No acknowledged message is lost, and no message comes twice."),
        (Delivery::AtMostOnce, "at-most-once", "A message may be lost, but no message comes twice."),
    ];

    pub(super) fn allows_loss(self) -> bool {
        self == Delivery::AtMostOnce
    }

    pub(super) fn allows_duplicates(self) -> bool {
        self == Delivery::AtLeastOnce
    }
}

impl MessageOrder {
    /// Each promise with its name, and with a sentence that explains it.
    pub const ALL: [(MessageOrder, &str, &str); 3] = [
        (MessageOrder::Any, "any", "Messages may overtake each other."),
        (MessageOrder::Producer, "producer", "The messages that one client sends to one key keep their order."),
        (
            MessageOrder::Fifo,
            "fifo",
            "A message comes after all messages of its key that were acknowledged before it was sent.",
        ),
    ];

    /// Returns the group of a client's messages. Only messages of the same group must keep their order.
    pub(super) fn group(self, client: usize) -> Option<usize> {
        match self {
            MessageOrder::Any => None,
            MessageOrder::Producer => Some(client),
            MessageOrder::Fifo => Some(0),
        }
    }
}

impl fmt::Display for Promises {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let delivery = Delivery::ALL.iter().find(|(it, ..)| *it == self.delivery).expect("each promise is listed").1;
        let order = match self.order {
            MessageOrder::Any => "any order",
            MessageOrder::Producer => "the order of each producer",
            MessageOrder::Fifo => "FIFO order",
        };
        write!(f, "{delivery} delivery in {order}")
    }
}
