//! Generates JSON documents that look like a shop's orders. Pure.
//!
//! The documents differ from each other, because Redis stores equal strings only once.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

const WORDS: [&str; 24] = [
    "blue", "bottle", "cable", "canvas", "charger", "cotton", "desk", "folding", "garden", "glass", "kettle",
    "lamp", "large", "leather", "linen", "oak", "portable", "shelf", "small", "steel", "travel", "wool",
    "café", "27\"",
];

#[derive(Serialize)]
struct Order {
    id: String,
    status: &'static str,
    created: u64,
    customer: Customer,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    items: Vec<Item>,
    total: f64,
    coupon: Option<String>,
}

#[derive(Serialize)]
struct Customer {
    name: String,
    email: String,
    visits: u32,
    verified: bool,
}

#[derive(Serialize)]
struct Item {
    sku: String,
    title: String,
    quantity: u32,
    price: f64,
    tags: [&'static str; 2],
    warehouse: Warehouse,
    gift: bool,
}

#[derive(Serialize)]
struct Warehouse {
    id: u32,
    position: [f64; 2],
}

fn word(rng: &mut SmallRng) -> &'static str {
    WORDS.choose(rng).unwrap_or(&"")
}

fn price(rng: &mut SmallRng) -> f64 {
    f64::from(rng.random_range(100..100_000)) / 100.0
}

fn item(rng: &mut SmallRng) -> Item {
    let position = [(); 2].map(|()| f64::from(rng.random_range(-900_000..900_000)) / 1e4);
    Item {
        sku: format!("SKU-{:08}", rng.random_range(0..100_000_000)),
        title: [(); 7].map(|()| word(rng)).join(" "),
        quantity: rng.random_range(1..10),
        price: price(rng),
        tags: [word(rng), word(rng)],
        warehouse: Warehouse { id: rng.random_range(1..500), position },
        gift: rng.random_bool(0.1),
    }
}

/// Returns the text of an order. It has about 200 bytes, and as many again for each of its `items`.
pub(super) fn order(seed: u64, items: usize) -> String {
    let rng = &mut SmallRng::seed_from_u64(seed);
    let name = format!("{} {}", word(rng), word(rng));
    let order = Order {
        id: format!("{:016x}", rng.random::<u64>()),
        status: ["open", "paid", "shipped"][rng.random_range(0..3)],
        created: rng.random_range(1_700_000_000..1_800_000_000),
        customer: Customer {
            name,
            email: format!("user{:07}@example.com", rng.random_range(0..10_000_000)),
            visits: rng.random_range(1..300),
            verified: rng.random_bool(0.8),
        },
        items: (0..items).map(|_| item(rng)).collect(),
        total: price(rng),
        coupon: None,
    };
    serde_json::to_string(&order).unwrap_or_default()
}

#[test]
fn orders_have_the_sizes_that_their_labels_state() {
    for (size, bytes) in super::SIZES.iter().zip([200.0, 5e3, 1e6]) {
        let ratio = order(1, size.items).len() as f64 / bytes;
        assert!((0.9..1.1).contains(&ratio), "{}: {ratio}", size.label);
    }
}
