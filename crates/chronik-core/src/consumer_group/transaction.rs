//! The markers of transactions, which take this way into the log so that the image sees them in order, and the stable
//! fetches that wait for commits in flight.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::coordinator::Action;
use super::error::GroupError;
use super::image::Image;
use super::message::{FetchRequest, Reply};
use super::open_transactions::OpenTransactions;
use crate::coordinator::{AppendError, Ticket, Token};
use crate::transaction::End;

/// Requests that wait for an append, and belong to no single group's state.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    markers: BTreeMap<Token, (Ticket, End)>,
    /// Each with the last append that was requested before it.
    fetches: VecDeque<(Token, Ticket, FetchRequest)>,
}

impl Waiting {
    pub(super) fn append_marker(
        &mut self,
        token: Token,
        ticket: Ticket,
        end: End,
        out: &mut Vec<Action>,
    ) {
        self.markers.insert(token, (ticket, end));
        out.push(Action::AppendMarker { token, end });
    }

    /// Completes an append if it is a marker's, and returns the groups that it has changed.
    pub(super) fn finish_marker(
        &mut self,
        token: Token,
        result: Result<(), AppendError>,
        image: &mut Image,
        open_transactions: &mut OpenTransactions,
        out: &mut Vec<Action>,
    ) -> Option<BTreeSet<String>> {
        let (ticket, end) = self.markers.remove(&token)?;
        if result.is_ok() {
            open_transactions.end(end.producer.id);
        }

        let (groups, result) = match result {
            Ok(()) => (image.apply_marker(end.producer.id, end.outcome), Ok(())),
            // What is pending now belongs to the producer's next transaction.
            Err(AppendError::AlreadyMarked) => (BTreeSet::new(), Ok(())),
            Err(error) => (BTreeSet::new(), Err(error.into())),
        };
        let reply = Reply::EndTransaction(result);
        out.push(Action::Reply { ticket, reply });
        Some(groups)
    }

    pub(super) fn delay_fetch(&mut self, until: Token, ticket: Ticket, request: FetchRequest) {
        self.fetches.push_back((until, ticket, request));
    }

    /// Returns the next fetch that has waited for this append.
    pub(super) fn pop_fetch(&mut self, completed: Token) -> Option<(Ticket, FetchRequest)> {
        let (_, ticket, request) = self
            .fetches
            .pop_front_if(|(until, ..)| *until <= completed)?;
        Some((ticket, request))
    }

    pub(super) fn reject_all(self, error: GroupError, out: &mut Vec<Action>) {
        let markers = self
            .markers
            .into_values()
            .map(|(ticket, _)| (ticket, Reply::EndTransaction(Err(error))));
        let fetches = self
            .fetches
            .into_iter()
            .map(|(_, ticket, _)| (ticket, Reply::FetchOffsets(Err(error))));

        out.extend(
            markers
                .chain(fetches)
                .map(|(ticket, reply)| Action::Reply { ticket, reply }),
        );
    }
}
