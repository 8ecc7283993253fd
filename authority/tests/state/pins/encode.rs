//! Encodes values for the hashes in the pins. Like bincode, it identifies fields and variants by position, so renaming
//! them changes no bytes. Unlike bincode, it reports a variant's serde name, and can omit the text of an error message.

use serde::{
    Serialize, Serializer,
    de::value::Error,
    ser::{self, Error as _},
};

#[derive(Default)]
pub(super) struct Encoder {
    pub(super) bytes: Vec<u8>,
    /// The serde name of the outermost enum variant.
    pub(super) variant: Option<&'static str>,
    omits_text: bool,
}

pub(super) fn encode(value: &impl Serialize) -> Encoder {
    let mut encoder = Encoder::default();
    value.serialize(&mut encoder).unwrap();
    encoder
}

/// Encodes a value without its strings, so that the wording of a message does not matter.
pub(super) fn encode_without_text(value: &impl Serialize) -> Encoder {
    let mut encoder = Encoder { omits_text: true, ..Encoder::default() };
    value.serialize(&mut encoder).unwrap();
    encoder
}

impl Encoder {
    fn write_integer(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.bytes.push(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.bytes.push(value.to_le_bytes()[0]);
    }

    fn write_variant(&mut self, index: u32, name: &'static str) {
        self.variant.get_or_insert(name);
        self.write_integer(index.into());
    }
}

macro_rules! integers {
    ($($method:ident($type:ty)),*) => {
        $(fn $method(self, value: $type) -> Result<(), Error> {
            self.serialize_u64(value.into())
        })*
    };
}

macro_rules! unsupported {
    ($($method:ident($type:ty)),*) => {
        $(fn $method(self, _: $type) -> Result<(), Error> {
            Err(Error::custom(concat!("fixtures do not support ", stringify!($type))))
        })*
    };
}

impl Serializer for &mut Encoder {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    integers!(serialize_bool(bool), serialize_u16(u16), serialize_u32(u32));
    unsupported!(serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64));
    unsupported!(serialize_f32(f32), serialize_f64(f64), serialize_char(char));

    fn serialize_u8(self, value: u8) -> Result<(), Error> {
        self.bytes.push(value);
        Ok(())
    }

    fn serialize_u64(self, value: u64) -> Result<(), Error> {
        self.write_integer(value);
        Ok(())
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<(), Error> {
        self.write_integer(bytes.len() as u64);
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn serialize_str(self, text: &str) -> Result<(), Error> {
        if self.omits_text { Ok(()) } else { self.serialize_bytes(text.as_bytes()) }
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_u8(0)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.bytes.push(1);
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_unit_struct(self, _: &str) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_unit_variant(self, _: &str, index: u32, name: &'static str) -> Result<(), Error> {
        self.write_variant(index, name);
        Ok(())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        index: u32,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.write_variant(index, name);
        value.serialize(self)
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Self, Error> {
        self.write_integer(length.unwrap() as u64);
        Ok(self)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Self, Error> {
        self.serialize_seq(length)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_variant(self, _: &str, index: u32, name: &'static str, _: usize) -> Result<Self, Error> {
        self.write_variant(index, name);
        Ok(self)
    }

    fn serialize_struct_variant(self, _: &str, index: u32, name: &'static str, _: usize) -> Result<Self, Error> {
        self.write_variant(index, name);
        Ok(self)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Implements a serde trait for compound values by concatenating their parts.
macro_rules! concatenate {
    ($trait:ident: $($method:ident($($field:ident)?)),*) => {
        impl ser::$trait for &mut Encoder {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($field: &str,)? value: &T) -> Result<(), Error> {
                value.serialize(&mut **self)
            })*

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    };
}

concatenate!(SerializeSeq: serialize_element());
concatenate!(SerializeTuple: serialize_element());
concatenate!(SerializeTupleStruct: serialize_field());
concatenate!(SerializeTupleVariant: serialize_field());
concatenate!(SerializeStruct: serialize_field(_field));
concatenate!(SerializeStructVariant: serialize_field(_field));
concatenate!(SerializeMap: serialize_key(), serialize_value());
