//! The [image](crate::image) of a store: its records in the order of history.
use super::{
    Fields, Footprint, Position, Record, Store,
    btree::{BTree, Builder},
};
use crate::image::{Image, ImageError, Reader, Writer};

impl Image for Store {
    fn save(&self, out: &mut Writer<'_>) {
        let Store { keys: _, log, revision, compacted, cleaned, cleaning, footprint } = self;
        out.list(log.len(), self.versions_from(Position::default()));
        [revision, compacted, cleaned].into_iter().for_each(|revision| revision.save(out));
        cleaning.save(out);
        footprint.stored.save(out);
    }

    fn load(bytes: &mut Reader<'_>) -> Result<Store, ImageError> {
        let records: Vec<Record> = bytes.list()?;
        if !records.is_sorted_by(|one, next| one.position() < next.position()) {
            return Err(ImageError("records are not in the order of history"));
        }
        let mut keys = BTree::default();
        let mut log = Builder::default();
        let mut footprint = Footprint::default();
        for record in records {
            footprint += record.footprint();
            keys.insert(record.clone());
            log.push(record);
        }
        Ok(Store {
            keys,
            log: log.finish(),
            revision: bytes.load()?,
            compacted: bytes.load()?,
            cleaned: bytes.load()?,
            cleaning: bytes.load()?,
            footprint: Footprint { stored: bytes.load()?, ..footprint },
        })
    }
}

impl Image for Record {
    fn save(&self, out: &mut Writer<'_>) {
        let Fields { key, value, position, created, version, lease, previous } = self.fields();
        out.bytes(key);
        value.with(|value| out.value(value));
        position.save(out);
        created.save(out);
        version.save(out);
        lease.save(out);
        previous.save(out);
    }

    fn load(bytes: &mut Reader<'_>) -> Result<Record, ImageError> {
        Ok(Record::new(&Fields {
            key: bytes.bytes()?,
            value: bytes.bytes()?.into(),
            position: bytes.load()?,
            created: bytes.load()?,
            version: bytes.load()?,
            lease: bytes.load()?,
            previous: bytes.load()?,
        }))
    }
}

impl Image for Position {
    fn save(&self, out: &mut Writer<'_>) {
        (self.main, self.sub).save(out);
    }

    fn load(bytes: &mut Reader<'_>) -> Result<Position, ImageError> {
        Ok(Position { main: bytes.load()?, sub: bytes.load()? })
    }
}
