//! The service, in two releases.

use oarlock_service::Service;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) sku: String,
    pub(super) count: u64,
    pub(super) stage: Stage,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Stage {
    Held { until_ms: u64 },
    Shipped,
    Expired,
}

pub(super) type Answer = Result<(), String>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct V0 {
    pub(super) free: HashMap<String, u64>,
    /// By the client's id, and kept for ever: a client that lost its member repeats the command on another one, which
    /// the library's sessions do not cover.
    pub(super) orders: BTreeMap<u64, Order>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Command0 {
    Stock { sku: String, count: u64 },
    Reserve { order: u64, sku: String, count: u64, until_ms: u64 },
    Ship { order: u64 },
    Expire { now_ms: u64 },
}

impl Order {
    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        matches!(self.stage, Stage::Held { until_ms } if until_ms <= now_ms)
    }
}

impl Service for V0 {
    type Command = Command0;
    type Output = Answer;

    fn apply(&mut self, command: Command0) -> Answer {
        match command {
            Command0::Stock { sku, count } => {
                self.free.entry(sku).or_insert(count);
            }
            Command0::Reserve { order, .. } if self.orders.contains_key(&order) => {}
            Command0::Reserve { order, sku, count, until_ms } => {
                let free = self.free.get_mut(&sku).ok_or("no such article")?;
                *free = free.checked_sub(count).ok_or("sold out")?;
                self.orders.insert(order, Order { sku, count, stage: Stage::Held { until_ms } });
            }
            Command0::Ship { order } => {
                let order = self.orders.get_mut(&order).filter(|it| it.stage != Stage::Expired);
                order.ok_or("not held")?.stage = Stage::Shipped;
            }
            Command0::Expire { now_ms } => {
                for order in self.orders.values_mut().filter(|it| it.is_due(now_ms)) {
                    order.stage = Stage::Expired;
                    *self.free.entry(order.sku.clone()).or_default() += order.count;
                }
            }
        }
        Ok(())
    }
}

/// Version 1 adds prices.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct V1 {
    #[serde(flatten)]
    pub(super) stock: V0,
    #[serde(default)]
    pub(super) prices: BTreeMap<String, u32>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Command1 {
    Price {
        sku: String,
        cents: u32,
    },
    #[serde(untagged)]
    Old(Command0),
}

impl Service for V1 {
    type Command = Command1;
    type Output = Answer;
    const VERSION: u32 = 1;

    fn apply(&mut self, command: Command1) -> Answer {
        match command {
            Command1::Old(command) => return self.stock.apply(command),
            Command1::Price { sku, cents } => self.prices.insert(sku, cents),
        };
        Ok(())
    }

    fn version(command: &Command1) -> u32 {
        u32::from(matches!(command, Command1::Price { .. }))
    }
}

/// What the server needs of either release.
pub(super) trait Release:
    Service<Command: Send + Sync + From<Command0>, Output = Answer>
{
    fn stock(&self) -> &V0;
}

impl Release for V0 {
    fn stock(&self) -> &V0 {
        self
    }
}

impl Release for V1 {
    fn stock(&self) -> &V0 {
        &self.stock
    }
}

impl From<Command0> for Command1 {
    fn from(command: Command0) -> Self {
        Self::Old(command)
    }
}
