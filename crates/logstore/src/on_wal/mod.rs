//! The storage traits, implemented on `oarlock-wal`.

mod reader;

mod snapshot_files;
pub use snapshot_files::SnapshotFiles;

mod store;
pub use store::{WalOptions, WalStore, WalStoreError};

mod view;
pub use view::WalView;
