//! The options, and which directories each opening call accepts.

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oarlock_wal::{self as wal, RealVfs, Vfs};

use crate::codec::{Codec, IMPORTING, Metadata, Types};
use crate::log::{Log, blocking};
use crate::snapshots::Files;
use crate::{Encoding, Error, MessagePack};

/// How to create, open or import a log.
///
/// ```
/// use oarlock_openraft::{Json, Options, wal};
///
/// let options = Options::new().log(wal::Options::new().segment_size(8 << 20)).encoding::<Json>();
/// ```
#[derive(Clone, Debug)]
pub struct Options<E = MessagePack> {
    log: wal::Options,
    pub(crate) snapshot_disk: Arc<dyn Vfs>,
    encoding: PhantomData<fn() -> E>,
}

impl Default for Options {
    fn default() -> Self {
        Self::new()
    }
}

impl Options {
    /// The defaults of `oarlock-wal`, and [`MessagePack`].
    #[must_use]
    pub fn new() -> Self {
        Self { log: wal::Options::new(), snapshot_disk: Arc::new(RealVfs), encoding: PhantomData }
    }
}

impl<E: Encoding> Options<E> {
    /// The options of the log, such as the size of its segments, which limits that of an entry.
    #[must_use]
    pub fn log(self, options: wal::Options) -> Self {
        Self { log: options, ..self }
    }

    /// The encoding of entries, votes and log ids. A log keeps the one with which it was created or imported.
    #[must_use]
    pub fn encoding<Other: Encoding>(self) -> Options<Other> {
        Options { log: self.log, snapshot_disk: self.snapshot_disk, encoding: PhantomData }
    }

    /// Puts the log and the snapshots on a simulated disk. Call it after [`log`](Self::log).
    #[must_use]
    pub fn simulated(self, disk: Arc<dyn Vfs>) -> Self {
        Self { log: self.log.vfs(disk.clone()), snapshot_disk: disk, encoding: PhantomData }
    }

    /// Opens the log for a state machine that has the entries up to `reached`, or is empty (R6).
    pub(crate) async fn start<T: Types>(
        &self,
        dir: PathBuf,
        start: Start,
        reached: Option<T::LogId>,
        snapshots: Option<Arc<Files>>,
    ) -> Result<Arc<Log<T>>, Error> {
        let options = self.log.clone();
        blocking(move || {
            let has_state = reached.is_some();
            let must_exist = start == Start::Later || has_state;
            let log = open(&options, &dir, Codec::new::<E>(), must_exist)?;
            // This comes first, because the later refusals would blame the log for another one's snapshot.
            if let Some(files) = snapshots {
                log.owner.check(&files, None)?;
            }

            let is_unused = log.is_unused()?;
            if is_unused && has_state {
                return Err(Error::LogMissing { dir });
            }
            if !is_unused && start == Start::First {
                return Err(Error::LogExists { dir });
            }
            if let Some((vote, id)) = log.metadata()?.vote.zip(reached)
                && T::precedes(&vote, &id)
            {
                return Err(Error::LogStale { dir, index: T::index(&id) });
            }
            Ok(log)
        })
        .await
    }

    /// A log on which no member has run: a new one, an empty one, or that of an unfinished import.
    pub(crate) async fn unused_log<T: Types>(&self, dir: PathBuf) -> Result<Arc<Log<T>>, Error> {
        let options = self.log.clone();
        blocking(move || {
            let wal = options.open_or_create(&dir, IMPORTING)?;
            let codec = Codec::new::<E>();
            let stored = wal.metadata();
            // An empty log in JSON is taken too, whichever encoding the import has.
            let is_blank = stored == BLANK_JSON || stored == blank_metadata(&codec)?;
            let is_empty = is_blank && wal.last_index() == 0;
            if stored != IMPORTING && !is_empty {
                return Err(Error::LogExists { dir });
            }
            Log::new(wal, &dir, codec).map(Arc::new)
        })
        .await
    }
}

/// Which start of a member this is.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Start {
    First,
    Later,
}

const BLANK_JSON: &str = r#"{"vote":null,"committed":null}"#;

fn blank_metadata<T: Types>(codec: &Codec<T>) -> Result<Vec<u8>, Error> {
    (codec.encode_metadata)(&Metadata { vote: None, committed: None })
}

fn open<T: Types>(
    options: &wal::Options,
    dir: &Path,
    codec: Codec<T>,
    must_exist: bool,
) -> Result<Arc<Log<T>>, Error> {
    let wal = match options.open(dir) {
        Err(wal::Error::NotFound { .. }) if must_exist => {
            return Err(Error::LogMissing { dir: dir.into() });
        }
        Err(wal::Error::NotFound { .. }) => options.create(dir, &blank_metadata(&codec)?)?,
        opened => opened?,
    };
    if wal.metadata() == IMPORTING {
        return Err(Error::ImportUnfinished { dir: dir.into() });
    }
    (codec.decode_metadata)(&wal.metadata())?; // the log of another program stays as it is
    Log::new(wal, dir, codec).map(Arc::new)
}
