//! The tables of a store file.
//!
//! | format | the table `values` | the table `values-2` |
//! |---|---|---|
//! | 1 | the values | absent |
//! | 2 | the format number | the values |
//!
//! Versions before 0.1.13 fail on format 2 because `values` has other types than they expect. Removing that table
//! would not suffice: 0.1.0 would take the store for an empty one.

use std::fs;
use std::path::Path;

use redb::backends::FileBackend;
use redb::{Database, Error, ReadableDatabase, ReadableTable, TableDefinition, TableError, WriteTransaction};

use super::permissions;

/// The latest format that this version reads.
pub(super) const LATEST: u32 = 2;

const VALUES_1: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("values");
const VALUES_2: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("values-2");
/// Every later format must keep this table.
const FORMAT: TableDefinition<'_, (), u32> = TableDefinition::new("values");

/// Returns the format of a store, or `None` if the database belongs to another program. An empty database has
/// format 1.
pub(super) fn detect(database: &Database) -> Result<Option<u32>, Error> {
    let transaction = database.begin_read()?;
    if transaction.list_tables()?.next().is_none() || transaction.open_table(VALUES_1).is_ok() {
        return Ok(Some(1));
    }
    match transaction.open_table(FORMAT) {
        Ok(table) => Ok(table.get(())?.map(|format| format.value())),
        Err(TableError::Storage(error)) => Err(error.into()),
        Err(_) => Ok(None),
    }
}

pub(super) fn read(database: &Database, name: &str) -> Result<Option<Vec<u8>>, Error> {
    let transaction = database.begin_read()?;
    let table = match transaction.open_table(VALUES_1) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(None),
        Err(TableError::TableTypeMismatch { .. }) => transaction.open_table(VALUES_2)?,
        table => table?,
    };
    let value = table.get(name)?;
    Ok(value.map(|value| value.value().to_vec()))
}

pub(super) fn write(database: &Database, name: &str, value: &[u8]) -> Result<(), Error> {
    let transaction = database.begin_write()?;
    let table = if is_raised(&transaction)? { VALUES_2 } else { VALUES_1 };
    transaction.open_table(table)?.insert(name, value)?;
    Ok(transaction.commit()?)
}

/// Converts format 1 to format 2 in one transaction, after saving a copy in format 1 as `backup`.
pub(super) fn raise(database: &Database, backup: Option<&Path>) -> Result<(), Error> {
    let transaction = database.begin_write()?;
    if is_raised(&transaction)? {
        return Ok(transaction.abort()?);
    }
    if let Some(backup) = backup {
        save_copy(&transaction, backup)?;
    }
    transaction.rename_table(VALUES_1, VALUES_2)?;
    transaction.open_table(FORMAT)?.insert((), LATEST)?;
    Ok(transaction.commit()?)
}

/// Returns whether the store has format 2. Creates the table of format 1 in an empty database.
fn is_raised(transaction: &WriteTransaction) -> Result<bool, Error> {
    match transaction.open_table(VALUES_1) {
        Ok(_) => Ok(false),
        Err(TableError::TableTypeMismatch { .. }) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Replaces the file at `path` atomically with a private, synced copy of a store in format 1.
fn save_copy(source: &WriteTransaction, path: &Path) -> Result<(), Error> {
    let partial = path.with_added_extension("partial");
    let file = permissions::open(&partial)?;
    // An interrupted attempt may have left the file behind.
    file.set_len(0)?;
    let database = Database::builder().create_with_backend(FileBackend::new(file))?;
    let transaction = database.begin_write()?;
    let mut copy = transaction.open_table(VALUES_1)?;
    for row in source.open_table(VALUES_1)?.iter()? {
        let (name, value) = row?;
        copy.insert(name.value(), value.value())?;
    }
    drop(copy);
    transaction.commit()?;
    drop(database);
    fs::rename(&partial, path)?;
    #[cfg(unix)]
    if let Some(directory) = path.parent() {
        fs::File::open(directory)?.sync_all()?;
    }
    Ok(())
}
