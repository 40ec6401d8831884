//! Runs, drains and restarts OVN chassis nodes on Kubernetes.
//!
//! Every reconcile has four stages:
//!
//! 1. *Observe*: build plain views from Kubernetes watches and OVSDB monitors.
//! 2. *Decide*: compute a plan from the views, in a pure function.
//! 3. *Act*: run the steps of the plan, each with a timeout.
//! 4. *Report*: update status and conditions, and publish events.
//!
//! This crate has what runs on a node, and the CLI. Each module may use only those before it:
//! [`ovs`], [`host`], [`hook`] and [`agent`], [`cli`]. The controller and the optional operator are
//! crates of their own.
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
pub mod cli;
#[cfg(target_os = "linux")]
pub mod hook;
#[cfg(target_os = "linux")]
pub mod host;
#[cfg(target_os = "linux")]
pub mod ovs;
