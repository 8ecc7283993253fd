//! Finds the feature level that a value needs by walking it with a serde serializer. The walk detects newer enum
//! variants and namespaced names at any depth, so commands and records need no separate traversal code.

use std::fmt;

use serde::{
    Serialize, Serializer,
    ser::{
        Error, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
        SerializeTupleStruct, SerializeTupleVariant,
    },
};

use super::{NEW_VARIANTS, VariantLevels};
use crate::{
    id::FeatureLevel,
    state::replay::{RELEASED_VARIANTS, level_of_text},
};

/// Returns the highest feature level that any part of `value` needs, or `None` if every level has all of its parts.
pub(crate) fn level<T: Serialize + ?Sized>(value: &T) -> Option<FeatureLevel> {
    level_among(&[RELEASED_VARIANTS, NEW_VARIANTS], value)
}

/// Like [`level`], with the tables that list the levels of the enum variants.
pub(super) fn level_among<T: Serialize + ?Sized>(tables: &[VariantLevels], value: &T) -> Option<FeatureLevel> {
    let mut scanner = LevelScanner { tables, level: None, newtype: None };
    // Ignore errors: a value that cannot be serialized is rejected when it is written.
    drop(value.serialize(&mut scanner));
    scanner.level
}

struct LevelScanner<'a> {
    tables: &'a [VariantLevels],
    level: Option<FeatureLevel>,
    /// The name of the newtype that wraps the next string.
    newtype: Option<&'static str>,
}

impl LevelScanner<'_> {
    fn visit_variant(&mut self, name: &str, variant: &str) {
        let mut rows = self.tables.iter().copied().flatten();
        let found = rows.find(|(listed_name, listed, _)| *listed == variant && *listed_name == name);
        self.level = self.level.max(found.map(|(_, _, level)| *level));
    }
}

/// The error for a value that cannot be serialized.
#[derive(Debug)]
pub(super) struct UnserializableValue;

impl fmt::Display for UnserializableValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the value cannot be serialized")
    }
}

impl std::error::Error for UnserializableValue {}

impl Error for UnserializableValue {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self
    }
}

type ScanResult = Result<(), UnserializableValue>;

macro_rules! plain {
    ($($method:ident($type:ty),)*) => { $(fn $method(self, _: $type) -> ScanResult { Ok(()) })* };
}

impl<'a, 'b> Serializer for &'a mut LevelScanner<'b> {
    type Ok = ();
    type Error = UnserializableValue;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    plain! {
        serialize_bool(bool), serialize_char(char), serialize_bytes(&[u8]),
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64),
        serialize_f32(f32), serialize_f64(f64), serialize_unit_struct(&'static str),
    }

    fn serialize_str(self, text: &str) -> ScanResult {
        let level = self.newtype.and_then(|newtype| level_of_text(newtype, text));
        self.level = self.level.max(level);
        Ok(())
    }

    fn serialize_none(self) -> ScanResult {
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> ScanResult {
        value.serialize(self)
    }

    fn serialize_unit(self) -> ScanResult {
        Ok(())
    }

    fn serialize_unit_variant(self, name: &'static str, _: u32, variant: &'static str) -> ScanResult {
        self.visit_variant(name, variant);
        Ok(())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &'static str, value: &T) -> ScanResult {
        self.newtype = Some(name);
        let result = value.serialize(&mut *self);
        self.newtype = None;
        result
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> ScanResult {
        self.visit_variant(name, variant);
        value.serialize(self)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, UnserializableValue> {
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, UnserializableValue> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Self, UnserializableValue> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Self, UnserializableValue> {
        self.visit_variant(name, variant);
        Ok(self)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, UnserializableValue> {
        Ok(self)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, UnserializableValue> {
        Ok(self)
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Self, UnserializableValue> {
        self.visit_variant(name, variant);
        Ok(self)
    }

    /// Returns `false`, so that values serialize as they do in the binary storage format.
    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! parts {
    ($($trait:ident::$method:ident($($name:ident)?),)*) => {
        $(impl $trait for &mut LevelScanner<'_> {
            type Ok = ();
            type Error = UnserializableValue;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? value: &T) -> ScanResult {
                value.serialize(&mut **self)
            }

            fn end(self) -> ScanResult {
                Ok(())
            }
        })*
    };
}

parts! {
    SerializeSeq::serialize_element(),
    SerializeTuple::serialize_element(),
    SerializeTupleStruct::serialize_field(),
    SerializeTupleVariant::serialize_field(),
    SerializeStruct::serialize_field(_name),
    SerializeStructVariant::serialize_field(_name),
}

impl SerializeMap for &mut LevelScanner<'_> {
    type Ok = ();
    type Error = UnserializableValue;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> ScanResult {
        key.serialize(&mut **self)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> ScanResult {
        value.serialize(&mut **self)
    }

    fn end(self) -> ScanResult {
        Ok(())
    }
}
