//! The sample application, a web shop: its topics, records, rates and consumer groups.

use std::f64::consts::TAU;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::{Value, json};

/// A topic and its traffic.
pub(super) struct Stream {
    pub(super) topic: &'static str,
    pub(super) partitions: i32,
    /// The producer's client id, and the value of the header `source`.
    pub(super) source: &'static str,
    /// Records per second, on average.
    mean_rate: f64,
    /// The length of the slow wave in the rate, in seconds.
    period: f64,
    /// Builds the key and value of the record with this sequence number.
    pub(super) record: fn(u64) -> (String, Value),
}

/// A consumer group.
pub(super) struct Subscriber {
    pub(super) group: &'static str,
    pub(super) stream: &'static Stream,
    pub(super) members: usize,
    /// Whether it falls behind for a part of each cycle.
    is_slow: bool,
}

const ORDERS: Stream = Stream {
    topic: "shop.orders",
    partitions: 6,
    source: "checkout",
    mean_rate: 40.0,
    period: 170.0,
    record: build_order,
};
const PAGE_VIEWS: Stream = Stream {
    topic: "shop.page-views",
    partitions: 6,
    source: "storefront",
    mean_rate: 200.0,
    period: 130.0,
    record: build_page_view,
};
const PAYMENTS: Stream = Stream {
    topic: "shop.payments",
    partitions: 3,
    source: "billing",
    mean_rate: 25.0,
    period: 190.0,
    record: build_payment,
};
const INVENTORY: Stream = Stream {
    topic: "shop.inventory",
    partitions: 1,
    source: "warehouse",
    mean_rate: 8.0,
    period: 70.0,
    record: build_stock_level,
};

pub(super) const STREAMS: [&Stream; 4] = [&ORDERS, &PAGE_VIEWS, &PAYMENTS, &INVENTORY];
pub(super) const SUBSCRIBERS: [Subscriber; 2] = [
    Subscriber {
        group: "shop-fulfillment",
        stream: &ORDERS,
        members: 2,
        is_slow: false,
    },
    Subscriber {
        group: "shop-analytics",
        stream: &PAGE_VIEWS,
        members: 1,
        is_slow: true,
    },
];

/// The settings of every topic: one hour, and 16 MiB per partition.
pub(super) const RETENTION: [(&str, &str); 2] =
    [("retention.ms", "3600000"), ("retention.bytes", "16777216")];

/// The time in which a slow group falls behind and catches up, in seconds.
const LAG_CYCLE: f64 = 120.0;

impl Stream {
    /// Records per second, at this many seconds after the start.
    pub(super) fn rate_at(&self, seconds: f64) -> f64 {
        let wave = |period: f64| (TAU * seconds / period).sin();
        self.mean_rate * (1.0 + 0.3 * wave(self.period) + 0.08 * wave(self.period / 7.3))
    }
}

impl Subscriber {
    /// The records per second that a member can process; none if it has no limit. On average that is more than is
    /// produced, so the lag returns to zero in every cycle.
    pub(super) fn capacity_at(&self, seconds: f64) -> Option<f64> {
        let share = 1.2 - 0.8 * (TAU * seconds / LAG_CYCLE).sin();
        if self.is_slow {
            Some(share * self.stream.rate_at(seconds) / self.members as f64)
        } else {
            None
        }
    }
}

/// Returns a number below `bound` that looks random, and is the same for the same record and field.
pub(super) fn draw_number(sequence: u64, field: &str, bound: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (sequence, field).hash(&mut hasher);
    hasher.finish() % bound
}

fn draw_word(sequence: u64, field: &str, words: &[&'static str]) -> &'static str {
    words[draw_number(sequence, field, words.len() as u64) as usize]
}

fn draw_customer(sequence: u64) -> String {
    format!("customer-{}", draw_number(sequence, "customer", 500))
}

fn draw_sku(sequence: u64) -> String {
    format!("sku-{}", 1000 + draw_number(sequence, "sku", 200))
}

fn draw_total(sequence: u64) -> u64 {
    499 + 100 * draw_number(sequence, "total", 200)
}

fn build_order(sequence: u64) -> (String, Value) {
    let customer = draw_customer(sequence);
    let value = json!({
        "order": format!("order-{sequence}"),
        "customer": customer,
        "items": [{"sku": draw_sku(sequence), "quantity": 1 + draw_number(sequence, "quantity", 4)}],
        "total_cents": draw_total(sequence),
        "country": draw_word(sequence, "country", &["US", "US", "DE", "GB", "BR", "JP"]),
    });
    (customer, value)
}

fn build_page_view(sequence: u64) -> (String, Value) {
    let value = json!({
        "path": format!("/products/{}", draw_sku(sequence)),
        "referrer": draw_word(sequence, "referrer", &["search", "search", "direct", "newsletter"]),
        "device": draw_word(sequence, "device", &["phone", "phone", "desktop", "tablet"]),
        "load_ms": 40 + draw_number(sequence, "load", 400),
    });
    (draw_customer(sequence), value)
}

fn build_payment(sequence: u64) -> (String, Value) {
    let is_declined = draw_number(sequence, "declined", 20) == 0;
    let value = json!({
        "customer": draw_customer(sequence),
        "amount_cents": draw_total(sequence),
        "method": draw_word(sequence, "method", &["card", "card", "wallet", "invoice"]),
        "status": if is_declined { "declined" } else { "captured" },
    });
    (format!("order-{sequence}"), value)
}

fn build_stock_level(sequence: u64) -> (String, Value) {
    let value = json!({
        "warehouse": draw_word(sequence, "warehouse", &["rotterdam", "reno", "osaka"]),
        "in_stock": draw_number(sequence, "stock", 900),
    });
    (draw_sku(sequence), value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slow_group_falls_behind_and_catches_up_in_every_cycle() {
        let [fast, slow] = &SUBSCRIBERS;
        assert_eq!(fast.capacity_at(30.0), None);
        let mut lag = 0.0_f64;
        for cycle in 0..100 {
            let mut highest = 0.0;
            let mut lowest = f64::MAX;
            for second in 0..LAG_CYCLE as u32 {
                let now = f64::from(cycle) * LAG_CYCLE + f64::from(second);
                let consumed = slow.capacity_at(now).unwrap() * slow.members as f64;
                lag = (lag + slow.stream.rate_at(now) - consumed).max(0.0);
                (highest, lowest) = (lag.max(highest), lag.min(lowest));
            }
            assert!((1000.0..10_000.0).contains(&highest), "{cycle}: {highest}");
            assert_eq!(lowest, 0.0, "{cycle}");
        }
    }
}
