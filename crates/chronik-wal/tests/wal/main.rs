//! The log as its owner uses it: through the public interface, on real files.

mod bad_sectors;
mod basics;
mod bit_flips;
mod damage;
mod density;
mod kill;
mod model;
mod rewrite;
mod scale;
mod settings;
mod support;
