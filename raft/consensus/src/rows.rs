//! A group's rows in the store, as the state machines see them.

use std::ops::Bound;
use std::ops::Range;

use accord_machine::Row;
use accord_machine::View;
use accord_machine::ViewError;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_storage::Order;
use accord_storage::Store;
use accord_storage::Table;
use bytes::Bytes;

#[derive(Clone)]
pub struct GroupRows(storage::Group);

impl GroupRows {
    pub fn new(group: storage::Group) -> Self {
        GroupRows(group)
    }
}

impl View for GroupRows {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        self.0.get(table, key).map_err(ViewError::new)
    }

    fn scan(
        &self,
        table: Table,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        order: Order,
        limit: usize,
    ) -> Result<Vec<Row>, ViewError> {
        self.0
            .scan(table, from, to, order, limit)
            .map_err(ViewError::new)
    }

    fn entry(&self, log_index: u64) -> Result<Option<Bytes>, ViewError> {
        let entry = self.0.history(log_index).map_err(ViewError::new)?;
        Ok(entry.map(|entry| entry.payload))
    }
}

/// A group's rows and log at one instant.
pub struct SnapshotRows(storage::Snapshot);

impl SnapshotRows {
    pub fn new(snapshot: storage::Snapshot) -> Self {
        SnapshotRows(snapshot)
    }
}

impl View for SnapshotRows {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        self.0.get(table, key).map_err(ViewError::new)
    }

    fn scan(
        &self,
        table: Table,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        order: Order,
        limit: usize,
    ) -> Result<Vec<Row>, ViewError> {
        self.0
            .scan(table, from, to, order, limit)
            .map_err(ViewError::new)
    }

    fn entry(&self, log_index: u64) -> Result<Option<Bytes>, ViewError> {
        let entry = self.0.entry(log_index).map_err(ViewError::new)?;
        Ok(entry.map(|entry| entry.payload))
    }

    fn entries(&self, indexes: Range<u64>, order: Order) -> Vec<(u64, Bytes)> {
        self.0.read_ahead(indexes, order)
    }
}

/// Single rows of a group that need not be open, and may be.
#[derive(Clone)]
pub struct UnopenedRows {
    store: Store,
    group: GroupId,
}

impl UnopenedRows {
    pub fn new(store: Store, group: GroupId) -> Self {
        Self { store, group }
    }
}

impl View for UnopenedRows {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        match table {
            Table::State => self
                .store
                .state_row(self.group, key)
                .map_err(ViewError::new),
            Table::Index => Err(ViewError::new("a group's index is read when it is open")),
        }
    }

    fn scan(
        &self,
        _: Table,
        _: Bound<&[u8]>,
        _: Bound<&[u8]>,
        _: Order,
        _: usize,
    ) -> Result<Vec<Row>, ViewError> {
        Err(ViewError::new("rows are listed when their group is open"))
    }
}
