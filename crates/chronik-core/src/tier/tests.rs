//! Manifests, their formats, and the rules of the topic keys.
