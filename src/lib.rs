//! Runs, drains and restarts OVN chassis nodes on Kubernetes.
//!
//! Every reconcile has four stages:
//!
//! 1. *Observe*: build plain views from Kubernetes watches and OVSDB monitors.
//! 2. *Decide*: compute a plan from the views, in a pure function.
//! 3. *Act*: run the steps of the plan, each with a timeout.
//! 4. *Report*: update status and conditions, and publish events.
//!
//! The modules form layers, and each may only use the layers before it: [`model`], [`api`],
//! [`ovsdb`], [`ovn`] and [`ovs`], [`k8s`] and [`ops`], [`host`], [`hook`], [`agent`] and
//! [`controller`], [`cli`]. `tests/layers` enforces this.
//!
//! The modules that run on a node need Linux. The others also compile for macOS.

// Bad input must never cause a panic.
#![warn(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic
)]

#[cfg(target_os = "linux")]
pub mod agent;
pub mod api;
pub mod cli;
pub mod controller;
#[cfg(target_os = "linux")]
pub mod hook;
#[cfg(target_os = "linux")]
pub mod host;
pub mod k8s;
pub mod model;
pub mod ops;
pub mod ovn;
#[cfg(target_os = "linux")]
pub mod ovs;
pub mod ovsdb;
