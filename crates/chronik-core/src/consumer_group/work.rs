//! Counters with which tests bound the coordinator's work without measuring time. Other builds count nothing.

#[derive(Clone, Copy)]
pub(super) enum Work {
    /// A loop has looked at one member of a group.
    MemberVisit,
    /// The target assignment of a group was computed.
    Assignment,
    /// The uniform assignor has looked up the least loaded member of one class.
    LoadLookup,
}

#[cfg(test)]
thread_local! {
    static COUNTS: [std::cell::Cell<usize>; 3] = Default::default();
}

#[cfg(not(test))]
pub(super) fn count(_: Work) {}

#[cfg(test)]
pub(super) fn count(work: Work) {
    COUNTS.with(|counts| counts[work as usize].update(|count| count + 1));
}

/// Returns this test's count since the previous call.
#[cfg(test)]
pub(super) fn take(work: Work) -> usize {
    COUNTS.with(|counts| counts[work as usize].take())
}
