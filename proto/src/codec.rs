//! A gRPC codec for large numbers of mostly idle streams. Buffers are allocated on first use and grow only to the size
//! of the largest message. tonic's default codec allocates 8 KiB in each direction for every stream.

use std::{fmt::Display, marker::PhantomData};

use prost::Message;
use tonic::{
    Status,
    codec::{BufferSettings, Codec, EncodeBuf, Encoder},
};
use tonic_prost::ProstCodec;

/// Messages that are ready at the same time are batched up to this size, which is tonic's default.
pub const BATCH_BYTES_MAX: usize = 32 * 1024;
/// The first byte of a gRPC message that is not compressed.
const UNCOMPRESSED: u8 = 0;

/// A protobuf codec whose buffers are no larger than its messages.
#[derive(Clone, Copy, Debug)]
pub struct SparingCodec<T, U>(PhantomData<(T, U)>);

/// The encoder of [`SparingCodec`].
#[derive(Debug)]
pub struct SparingEncoder<T>(PhantomData<T>);

fn settings() -> BufferSettings {
    BufferSettings::new(0, BATCH_BYTES_MAX)
}

impl<T, U> Default for SparingCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for SparingCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = SparingEncoder<T>;
    type Decoder = <ProstCodec<T, U> as Codec>::Decoder;

    fn encoder(&mut self) -> SparingEncoder<T> {
        SparingEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstCodec::<T, U>::raw_decoder(settings())
    }
}

impl<T: Message> Encoder for SparingEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        into.reserve(item.encoded_len());
        item.encode(into).map_err(encoding_failure)
    }

    fn buffer_settings(&self) -> BufferSettings {
        settings()
    }
}

/// Writes the gRPC prefix and the first fields of a message. The caller then sends `remaining_bytes` of encoded fields.
pub fn write_message_start(fields: &impl Message, remaining_bytes: usize, into: &mut Vec<u8>) -> Result<(), Status> {
    let field_bytes = fields.encoded_len();
    let length = u32::try_from(field_bytes + remaining_bytes).map_err(encoding_failure)?;

    into.reserve(size_of_val(&UNCOMPRESSED) + size_of_val(&length) + field_bytes);
    into.push(UNCOMPRESSED);
    into.extend_from_slice(&length.to_be_bytes());
    fields.encode(into).map_err(encoding_failure)
}

fn encoding_failure(error: impl Display) -> Status {
    Status::internal(format!("failed to encode a message: {error}"))
}
