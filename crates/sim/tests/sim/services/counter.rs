//! A counter behind sessions, in memory or with its own data.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use bytes::{Buf, BufMut, Bytes};
use oarlock_core::{ApplyError, Committed, RestoreError, SnapshotView, StateMachine};
use oarlock_logstore::SnapshotId;
use oarlock_sessions::{Record, SessionMachine, SessionStore, Sessions};
use oarlock_sim::sim::DataFile;

pub(crate) type Machine = Sessions<Counter>;

/// An empty command adds one to `plain`. Any other command is the unique tag of a request, and is counted in `tags`.
/// Both answer their new count.
#[derive(Default)]
pub(crate) struct Counter {
    pub(crate) data: Data,
    pub(crate) file: Option<DataFile>,
    index: u64,
    /// A bug: `flush` does not sync.
    never_syncs: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Data {
    pub(crate) plain: u64,
    /// The tags, one after the other.
    tags: Vec<u8>,
    records: BTreeMap<[u8; 16], Bytes>,
}

impl Data {
    /// The count with which the request with this tag was answered first.
    pub(crate) fn first_answer(&self, tag: &[u8]) -> Option<u64> {
        self.tags.chunks(tag.len()).rposition(|known| known == tag).map(|place| place as u64 + 1)
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = self.plain.to_be_bytes().to_vec();
        bytes.put_u32(self.tags.len() as u32);
        bytes.put_slice(&self.tags);
        for (key, value) in &self.records {
            bytes.put_slice(key);
            bytes.put_u8(value.len() as u8);
            bytes.put_slice(value);
        }
        bytes
    }

    fn decode(mut bytes: Bytes) -> Self {
        let (plain, len) = (bytes.get_u64(), bytes.get_u32());
        let (tags, mut records) = (bytes.split_to(len as usize).to_vec(), BTreeMap::new());
        while !bytes.is_empty() {
            let (key, len) = (bytes.get_u128().to_be_bytes(), bytes.get_u8());
            records.insert(key, bytes.split_to(len.into()));
        }
        Self { plain, tags, records }
    }
}

impl Counter {
    pub(crate) fn in_memory() -> Machine {
        Sessions::new(Self::default()).expect("there is nothing to load")
    }

    pub(crate) fn open(file: DataFile) -> Machine {
        Self::default().load_from(file)
    }

    pub(crate) fn open_without_syncs(file: DataFile) -> Machine {
        Self { never_syncs: true, ..Self::default() }.load_from(file)
    }

    fn load_from(mut self, file: DataFile) -> Machine {
        let mut content = file.read();
        if !content.is_empty() {
            (self.index, self.data) = (content.get_u64(), Data::decode(content));
        }
        Sessions::new(Self { file: Some(file), ..self }).expect("the records are whole")
    }

    fn commit(&mut self, index: u64) {
        if let Some(file) = &self.file {
            self.index = index;
            file.commit([&index.to_be_bytes()[..], &self.data.encode()].concat());
        }
    }
}

impl StateMachine for Counter {
    type Output = u64;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<u64, ApplyError> {
        if entry.data.is_empty() {
            self.data.plain += 1;
            return Ok(self.data.plain);
        }
        if self.data.first_answer(entry.data).is_some() {
            return Err("a request is counted twice (O40)".into());
        }
        self.data.tags.put_slice(entry.data);
        Ok((self.data.tags.len() / entry.data.len()) as u64)
    }

    fn applies_in_batches(&self) -> bool {
        true
    }

    fn end_batch(&mut self, index: u64) -> Result<(), ApplyError> {
        self.commit(index);
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.data.clone()))
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;
        self.data = Data::decode(bytes.into());
        self.commit(at.index);
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        self.index
    }

    fn keeps_own_data(&self) -> bool {
        self.file.is_some()
    }

    fn flush(&mut self, index: u64) -> Result<(), ApplyError> {
        self.commit(index);
        if !self.never_syncs {
            self.file.as_ref().ok_or("a counter in memory is flushed")?.sync();
        }
        Ok(())
    }
}

impl SnapshotView for Data {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&self.encode())
    }
}

impl SessionMachine for Counter {
    fn encode_output(&self, output: &u64) -> Vec<u8> {
        output.to_be_bytes().to_vec()
    }

    fn decode_output(&self, bytes: &[u8]) -> Result<u64, ApplyError> {
        Ok(u64::from_be_bytes(bytes.try_into()?))
    }

    fn session_store(&mut self) -> Option<&mut dyn SessionStore> {
        if self.file.is_some() { Some(&mut self.data) } else { None }
    }
}

impl SessionStore for Data {
    fn put(&mut self, key: [u8; 16], value: &[u8]) -> Result<(), ApplyError> {
        self.records.insert(key, Bytes::copy_from_slice(value));
        Ok(())
    }

    fn delete(&mut self, key: [u8; 16]) -> Result<(), ApplyError> {
        self.records.remove(&key);
        Ok(())
    }

    fn load(&mut self) -> Result<Vec<Record>, ApplyError> {
        Ok(self.records.clone().into_iter().rev().collect()) // any order is allowed
    }
}
