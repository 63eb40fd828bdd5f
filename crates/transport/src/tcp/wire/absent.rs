//! Stands in for TLS where this crate is built without it. No value of these types exists.

use std::io::{self, IoSlice};
use std::marker::PhantomData;
use std::net::TcpStream;
use std::time::Instant;

use super::{Sent, TlsFailure};

#[derive(Debug)]
pub(in super::super) struct Secure(!);

pub(in super::super) struct Side<'a>(!, PhantomData<&'a ()>);

impl Secure {
    pub(in super::super) const fn new(side: Side<'_>) -> Result<Self, TlsFailure> {
        match side.0 {}
    }

    pub(in super::super) const fn handshake(
        &self,
        _: &TcpStream,
        _: Instant,
    ) -> Result<(), TlsFailure> {
        match self.0 {}
    }

    pub(in super::super) fn read_when(
        &self,
        _: &TcpStream,
        _: impl Fn() -> io::Result<()>,
        _: &mut [u8],
    ) -> io::Result<usize> {
        match self.0 {}
    }

    pub(in super::super) const fn read(&self, _: &TcpStream, _: &mut [u8]) -> io::Result<usize> {
        match self.0 {}
    }

    pub(in super::super) const fn send(
        &self,
        _: &TcpStream,
        _: &[IoSlice<'_>],
    ) -> io::Result<Sent> {
        match self.0 {}
    }

    pub(in super::super) const fn finish(&self, _: &TcpStream) {
        match self.0 {}
    }

    pub(in super::super) const fn is_for_any(&self, _: &[String]) -> Result<(), String> {
        match self.0 {}
    }
}
