//! Lets programs that contain this crate compile on systems other than Linux.

use std::io::{ErrorKind, Result};

use crate::entry::{Connection, Entry};
use crate::transfer::OnConflict;

pub enum Table {}

impl Table {
    pub fn open() -> Result<Self> {
        Err(ErrorKind::Unsupported.into())
    }

    pub fn start_dump(&mut self) -> Result<()> {
        match *self {}
    }

    pub fn read_dump(&mut self, _: impl Fn(u16) -> bool) -> Result<Option<Vec<(u16, Connection)>>> {
        match *self {}
    }

    pub fn expire(&mut self, _: &[(u16, Entry)]) -> Result<()> {
        match *self {}
    }

    pub fn delete(&mut self, _: &[(u16, Entry)]) -> Result<()> {
        match *self {}
    }

    pub fn read_usage(&mut self) -> Result<f64> {
        match *self {}
    }

    pub fn refresh(&mut self, _: Vec<(u16, Entry)>) -> Result<Vec<(u16, Entry)>> {
        match *self {}
    }

    pub fn insert(&mut self, _: &[(u16, Entry)], _: OnConflict) -> Result<Vec<Result<()>>> {
        match *self {}
    }
}
