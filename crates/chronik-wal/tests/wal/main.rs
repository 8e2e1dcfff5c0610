//! The log as its owner uses it: through the public interface, on real files.

mod bad_sectors;
mod basics;
mod bit_flips;
mod cold;
mod damage;
mod density;
mod erased_runs;
mod erasure;
mod full_disk;
mod kill;
mod model;
#[cfg(feature = "plant")]
mod mutants;
mod objects;
mod repair;
mod rules;
mod scale;
mod settings;
mod support;
