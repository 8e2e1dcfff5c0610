//! Lets concurrent callers of an expensive query share one execution.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use chronik_admin::AdminError;
use tokio::sync::OnceCell;

type Execution<T> = OnceCell<Result<Arc<T>, AdminError>>;

/// The execution in progress. No result outlives its callers.
pub(super) struct SharedCall<T>(Mutex<Weak<Execution<T>>>);

impl<T> Default for SharedCall<T> {
    fn default() -> Self {
        SharedCall(Mutex::default())
    }
}

impl<T> SharedCall<T> {
    /// Runs `query`, or with `may_join` awaits the execution in progress. If that one's caller gives up, another takes over.
    pub(super) async fn run(
        &self,
        may_join: bool,
        query: impl Future<Output = Result<T, AdminError>>,
    ) -> Result<Arc<T>, AdminError> {
        let execution = self.join_or_begin(may_join);
        let execute = async move { query.await.map(Arc::new) };
        execution.get_or_init(|| execute).await.clone()
    }

    fn join_or_begin(&self, may_join: bool) -> Arc<Execution<T>> {
        let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let running = current
            .upgrade()
            .filter(|call| may_join && !call.initialized());
        let execution = running.unwrap_or_default();
        *current = Arc::downgrade(&execution);
        execution
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_concurrent_callers_share_a_result() {
        let shared = SharedCall::<u32>::default();
        let query = |value: u32| async move {
            tokio::task::yield_now().await;
            Ok::<_, AdminError>(value)
        };
        let (first, second, third) = tokio::join!(
            shared.run(true, query(1)),
            shared.run(true, query(2)),
            shared.run(false, query(3)),
        );
        let later = shared.run(true, query(4)).await;
        let results = [first, second, third, later].map(|result| *result.unwrap());
        assert_eq!(results, [1, 1, 3, 4]);
    }
}
