//! The requests of a leader. They are limited and counted, and the lease is checked before each write.

use k8s_openapi::api::core::v1::Node;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions};
use kube::core::NamespaceResourceScope;
use kube::{Api, Client, ResourceExt};
use prometheus_client::metrics::{counter::Counter, family::Family};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::cache::{Cache, Kept};
use super::call::{ClusterError, Result, call};
use super::lease::Claim;
use crate::model::names::{CONTROLLER_FIELD_MANAGER, ObjectKey};

/// Most requests at the same time. More would only wait in the API server, and delay its other clients.
const MOST_REQUESTS: usize = 16;

/// A kind whose objects are in a namespace.
pub trait Namespaced: Kept<Scope = NamespaceResourceScope> + Serialize {}
impl<K: Kept<Scope = NamespaceResourceScope> + Serialize> Namespaced for K {}

/// Counts requests by their result.
pub type Requests = Family<[(&'static str, &'static str); 1], Counter>;

pub struct ApiServer {
    client: Client,
    pub claim: Claim,
    permits: Semaphore,
    requests: Requests,
}

impl ApiServer {
    pub fn new(client: Client, claim: Claim, requests: Requests) -> Self {
        Self {
            client,
            claim,
            permits: Semaphore::new(MOST_REQUESTS),
            requests,
        }
    }

    fn api<K: Namespaced>(&self, key: &ObjectKey) -> Api<K> {
        Api::namespaced(self.client.clone(), &key.namespace)
    }

    async fn send<K: Kept, T>(
        &self,
        verb: &str,
        key: &ObjectKey,
        request: impl Future<Output = kube::Result<T>>,
    ) -> Result<T> {
        let what = format!("{verb} {} {key}", K::kind(&()));
        // The semaphore is never closed.
        let _permit = self.permits.acquire().await;
        if !matches!(verb, "get" | "list") {
            self.claim.check(&what)?;
        }
        let answer = call(what, request).await;
        let result = match &answer {
            Ok(_) => "ok",
            Err(ClusterError::Conflict { .. } | ClusterError::AlreadyExists { .. }) => "conflict",
            Err(ClusterError::NotFound { .. }) => "not found",
            Err(error) if error.is_refusal() => "refused",
            Err(ClusterError::Timeout { .. } | ClusterError::Unreachable { .. }) => "no answer",
            Err(_) => "error",
        };
        self.requests.get_or_create(&[("result", result)]).inc();
        answer
    }

    /// Returns None if the object does not exist.
    pub async fn get<K: Namespaced>(&self, key: &ObjectKey) -> Result<Option<K>> {
        self.send::<K, _>("get", key, self.api(key).get_opt(&key.name))
            .await
    }

    /// Lists the objects that match a field selector, in the namespace of `about`.
    pub async fn list<K: Namespaced>(&self, about: &ObjectKey, fields: &str) -> Result<Vec<K>> {
        Ok(self
            .send::<K, _>(
                "list",
                about,
                self.api(about).list(&ListParams::default().fields(fields)),
            )
            .await?
            .items)
    }

    pub async fn create<K: Namespaced>(&self, object: &K) -> Result<K> {
        let key = ObjectKey::of(object);
        self.send::<K, _>(
            "create",
            &key,
            self.api(&key).create(&PostParams::default(), object),
        )
        .await
    }

    /// Server-side apply. It takes the fields over from other managers.
    pub async fn apply<K: Namespaced>(&self, object: &K) -> Result<K> {
        let (key, params) = (
            ObjectKey::of(object),
            PatchParams::apply(CONTROLLER_FIELD_MANAGER).force(),
        );
        self.send::<K, _>(
            "apply",
            &key,
            self.api(&key)
                .patch(&key.name, &params, &Patch::Apply(object)),
        )
        .await
    }

    /// Sends a merge patch, on condition that the object has not changed since it was read. A patch of `status` goes to that
    /// subresource. Afterwards the cache holds the newest state, also after a conflict.
    pub async fn patch<K: Namespaced>(
        &self,
        cache: &Cache<K>,
        object: &K,
        mut patch: Value,
    ) -> Result<()> {
        let (key, is_status) = (ObjectKey::of(object), patch.get("status").is_some());
        if let Some(body) = patch.as_object_mut() {
            body.entry("metadata").or_insert_with(|| json!({}))["resourceVersion"] =
                json!(object.resource_version());
        }
        let params = PatchParams {
            field_manager: Some(CONTROLLER_FIELD_MANAGER.into()),
            ..PatchParams::default()
        };
        let (api, patch) = (self.api(&key), Patch::Merge(patch));
        let written = match is_status {
            true => {
                self.send::<K, _>("change", &key, api.patch_status(&key.name, &params, &patch))
                    .await
            }
            false => {
                self.send::<K, _>("change", &key, api.patch(&key.name, &params, &patch))
                    .await
            }
        };
        let (newest, result) = match written {
            Ok(newest) => (Some(newest), Ok(())),
            // The watch may lag, or be dead for a minute.
            Err(error @ ClusterError::Conflict { .. }) => (self.get(&key).await?, Err(error)),
            Err(error @ ClusterError::NotFound { .. }) => (None, Err(error)),
            Err(error) => return Err(error),
        };
        newest.map_or_else(|| cache.remove_deleted(object), |newest| cache.put(newest));
        result
    }

    /// Changes labels and annotations of a Node. It sets no condition, because kubelet changes a Node all the time.
    pub async fn patch_node(
        &self,
        cache: &Cache<Node>,
        node: &Node,
        metadata: Value,
    ) -> Result<()> {
        let (api, key) = (Api::all(self.client.clone()), ObjectKey::of(node));
        let (params, patch) = (
            PatchParams::default(),
            Patch::Merge(json!({ "metadata": metadata })),
        );
        self.send::<Node, _>("change", &key, api.patch(&key.name, &params, &patch))
            .await
            .map(|node| cache.put(node))
    }

    /// Deletes the object with this uid. It is no error if the object is gone already.
    pub async fn delete<K: Namespaced>(&self, cache: &Cache<K>, object: &K) -> Result<()> {
        let same = Preconditions {
            uid: Some(object.uid().unwrap_or_default()),
            resource_version: None,
        };
        let (key, params) = (
            ObjectKey::of(object),
            DeleteParams::background().preconditions(same),
        );
        match self
            .send::<K, _>(
                "delete",
                &key,
                self.api::<K>(&key).delete(&key.name, &params),
            )
            .await
        {
            Err(error) if !error.is_outdated() => return Err(error),
            _ => cache.remove_deleted(object),
        }
        Ok(())
    }
}
