use futures::FutureExt;
use futures::future::ready;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::ObjectMeta;
use tokio::sync::mpsc;

use super::*;

type TestRunner = Arc<Runner<(), ConfigMap, u64>>;

fn key(name: &str) -> ObjectKey {
    ObjectKey::new("default", name)
}

fn object(name: &str) -> Arc<ConfigMap> {
    Arc::new(ConfigMap {
        metadata: ObjectMeta {
            namespace: Some("default".into()),
            name: Some(name.into()),
            ..ObjectMeta::default()
        },
        ..ConfigMap::default()
    })
}

fn cache_with(names: &[&str]) -> Cache<ConfigMap> {
    let cache = Cache::new(|_, _| {});
    for name in names {
        cache.put(Arc::unwrap_or_clone(object(name)));
    }
    cache
}

/// Returns a runner whose n-th reconcile of an object requeues it after n seconds.
fn counting_runner(cache: &Cache<ConfigMap>) -> TestRunner {
    let runner = Runner::new(Arc::default(), Arc::new(()), cache.store(), |_, _, runs| {
        *runs += 1;
        ready(Ok(Action::requeue(Duration::from_secs(*runs)))).boxed()
    });
    Arc::new(runner)
}

async fn run_once(runner: &TestRunner, name: &str) -> Action {
    reconcile(object(name), runner.clone()).await.unwrap()
}

fn fail(runner: &TestRunner, name: &str, error: &KubeError) -> Action {
    error_policy(object(name), error, runner.clone())
}

fn after_seconds(seconds: u64) -> Action {
    Action::requeue(Duration::from_secs(seconds))
}

/// The action after the n-th consecutive failure, counted from zero and without a limit.
fn nth_backoff(n: usize) -> Action {
    Action::requeue(BACKOFF.build().nth(n).unwrap())
}

fn not_found() -> KubeError {
    KubeError::NotFound { what: "get".into() }
}

#[tokio::test]
async fn runs_requests_made_before_start() {
    let reconciler = Arc::new(Reconciler::default());
    let cache = cache_with(&["a"]);
    let (sender, mut receiver) = mpsc::unbounded_channel();
    reconciler.enqueue([key("a")]);

    let run = reconciler.run(
        Arc::new(sender),
        &cache,
        1,
        |sender, object, (): &mut ()| {
            sender.send(ObjectKey::from_object(&*object)).unwrap();
            ready(Ok(Action::await_change())).boxed()
        },
    );

    tokio::select! {
        () = run => panic!("the reconciler exited"),
        reconciled = receiver.recv() => assert_eq!(reconciled, Some(key("a"))),
    }
}

#[tokio::test]
async fn own_writes_do_not_enqueue() {
    let own = Arc::new(Reconciler::default());
    let other = Arc::new(Reconciler::default());
    let cache = cache_with(&["a"]);
    let both = Arc::new([own.clone(), other.clone()]);
    let runner = Runner::new(own.clone(), both, cache.store(), |both, _, (): &mut ()| {
        for reconciler in both {
            reconciler.enqueue([key("a"), key("b")]);
        }
        ready(Ok(Action::await_change())).boxed()
    });

    reconcile(object("a"), Arc::new(runner)).await.unwrap();

    assert_eq!(*own.pending.lock(), [key("b")].into());
    assert_eq!(*other.pending.lock(), [key("a"), key("b")].into());
}

#[tokio::test]
async fn state_is_kept_per_object() {
    let runner = counting_runner(&cache_with(&["a", "b"]));

    assert_eq!(run_once(&runner, "a").await, after_seconds(1));
    assert_eq!(run_once(&runner, "a").await, after_seconds(2));
    assert_eq!(run_once(&runner, "b").await, after_seconds(1));
}

#[tokio::test]
async fn state_is_dropped_with_object() {
    let runner = counting_runner(&cache_with(&[]));

    assert_eq!(run_once(&runner, "deleted").await, after_seconds(1));
    assert_eq!(run_once(&runner, "deleted").await, after_seconds(1));
}

#[tokio::test]
async fn backoff_grows_until_success() {
    let runner = counting_runner(&cache_with(&["a", "b"]));

    assert_eq!(fail(&runner, "a", &not_found()), nth_backoff(0));
    assert_eq!(fail(&runner, "a", &not_found()), nth_backoff(1));
    assert_eq!(fail(&runner, "b", &not_found()), nth_backoff(0));

    run_once(&runner, "a").await;
    assert_eq!(fail(&runner, "a", &not_found()), nth_backoff(0));
    assert_eq!(fail(&runner, "b", &not_found()), nth_backoff(1));
}

#[test]
fn rejections_back_off_longer() {
    let runner = counting_runner(&cache_with(&["a"]));
    let forbidden = KubeError::Forbidden {
        what: "patch".into(),
        message: "denied".into(),
    };
    for _ in 0..10 {
        fail(&runner, "a", &forbidden);
    }

    assert_eq!(fail(&runner, "a", &forbidden), after_seconds(30));
    assert_eq!(fail(&runner, "a", &not_found()), after_seconds(5));
}

#[test]
fn conflict_is_retried_immediately() {
    let runner = counting_runner(&cache_with(&["a"]));
    let conflict = KubeError::Conflict {
        what: "patch".into(),
    };

    assert_eq!(fail(&runner, "a", &conflict), after_seconds(0));
    assert_eq!(fail(&runner, "a", &not_found()), nth_backoff(0));
}
