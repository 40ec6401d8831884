//! Transfers between network namespaces of the real kernel.

mod gateways;
mod hostile;
mod packets;
mod tables;
