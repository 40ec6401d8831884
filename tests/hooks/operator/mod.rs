//! What only the operator's pods do: `hook start --operator`, `pre-stop --operator`, `hook ready`
//! and `hook export`.

mod controller;
mod migration;
mod pid_namespace;
mod pod;
mod shared_host;
mod start;
mod stop;
mod two_pods;
mod warm_restart;
