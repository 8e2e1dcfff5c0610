//! Large consumer groups, and much state in the offsets topic.
