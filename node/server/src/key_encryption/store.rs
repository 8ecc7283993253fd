//! A key store that keeps all slots in one authenticated, encrypted file.
//!
//! Every change replaces that file atomically, including a change of the wrapping key. While the file exists, no
//! plaintext key file is ever used. A plaintext file next to it must be an exact copy, left by an interrupted
//! migration.

use std::{collections::BTreeMap, sync::Arc};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use carrack_authority::id::FeatureLevel;
use carrack_base::{
    data_directory::DataDirectory,
    keys::store::{KeySlot, KeyStore, KeyStoreError},
    log,
};
use carrack_ports::Entropy;
use carrack_proto::stored::{
    self, Kind, Schema,
    keys::{EncryptedKeys, WrappedDataKey},
};
use parking_lot::Mutex;
use zeroize::Zeroizing;

pub(super) const DATA_KEY_BYTES: usize = 32;
/// An upper bound on the encoded size of one slot, without its contents.
const SLOT_OVERHEAD_BYTES: usize = 128;

/// The contents of all non-empty slots.
pub(super) type Slots = BTreeMap<KeySlot, Zeroizing<Vec<u8>>>;

/// A server's data key, ready for use and in its wrapped form.
pub(super) struct DataKey {
    cipher: LessSafeKey,
    pub(super) wrapped: WrappedDataKey,
}

impl DataKey {
    pub(super) fn new(bytes: &[u8], wrapped: WrappedDataKey) -> Result<Self, KeyStoreError> {
        let key = UnboundKey::new(&AES_256_GCM, bytes).map_err(|_| damaged("its data key has the wrong length"))?;
        Ok(Self { cipher: LessSafeKey::new(key), wrapped })
    }

    fn encrypt(&self, slots: &Slots, entropy: &dyn Entropy) -> Result<Vec<u8>, KeyStoreError> {
        let too_large = || KeyStoreError::TooLarge {
            path: KeySlot::Encrypted.to_string().into(),
            bytes_max: KeySlot::Encrypted.bytes_max(),
        };
        // The previous release must be able to read the keys after a downgrade.
        let schema = Schema::for_level(FeatureLevel::OLDEST);

        let named = Vec::from_iter(slots.iter().map(|(slot, bytes)| (slot.to_string(), bytes.as_slice())));
        // A reallocation would leave a copy of the keys in freed memory.
        let capacity = slots.values().map(|bytes| bytes.len() + SLOT_OVERHEAD_BYTES).sum::<usize>();
        let mut buffer = Zeroizing::new(Vec::with_capacity(capacity + SLOT_OVERHEAD_BYTES));
        stored::encode_with(&mut buffer, Kind::KeySlots, schema, &named).map_err(|_| too_large())?;

        let mut nonce = [0; 12];
        entropy.fill(&mut nonce);
        let sealed =
            self.cipher.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut *buffer);
        sealed.map_err(|_| too_large())?;

        let file = EncryptedKeys { data_key: self.wrapped.clone(), nonce, ciphertext: buffer.to_vec() };
        let bytes = stored::encode(Kind::EncryptedKeys, schema, &file).ok();
        bytes.filter(|bytes| bytes.len() <= KeySlot::Encrypted.bytes_max()).ok_or_else(too_large)
    }

    pub(super) fn decrypt(&self, file: &EncryptedKeys) -> Result<Slots, KeyStoreError> {
        let mut buffer = Zeroizing::new(file.ciphertext.clone());
        let opened = self.cipher.open_in_place(Nonce::assume_unique_for_key(file.nonce), Aad::empty(), &mut buffer);
        let plaintext = opened.ok().filter(|_| file.data_key == self.wrapped);
        let plaintext = plaintext.ok_or_else(|| damaged("it fails authentication, so it was modified or replaced"))?;

        let named: Vec<(String, Vec<u8>)> = stored::decode(Kind::KeySlots, plaintext).map_err(damaged)?;
        named.into_iter().map(|(name, bytes)| Ok((name.parse().map_err(damaged)?, Zeroizing::new(bytes)))).collect()
    }
}

fn damaged(reason: impl ToString) -> KeyStoreError {
    KeyStoreError::Damaged { reason: reason.to_string() }
}

pub(super) fn parse_file(bytes: &[u8]) -> Result<EncryptedKeys, KeyStoreError> {
    stored::decode(Kind::EncryptedKeys, bytes).map_err(damaged)
}

/// Reads the encrypted file without decrypting it. Returns `None` if it does not exist.
pub(super) fn read_file(files: &dyn KeyStore) -> Result<Option<EncryptedKeys>, KeyStoreError> {
    files.read(KeySlot::Encrypted)?.map(|bytes| parse_file(&bytes)).transpose()
}

fn read_plaintext(files: &dyn KeyStore) -> Result<Slots, KeyStoreError> {
    let slots = files.list()?.into_iter().filter(|slot| *slot != KeySlot::Encrypted);
    slots.map(|slot| Ok((slot, files.read(slot)?.ok_or(KeyStoreError::Missing { slot })?))).collect()
}

/// Returns whether plaintext key files exist. Fails if one is not a copy of its slot in `encrypted`.
pub(super) fn has_plaintext_copies(files: &dyn KeyStore, encrypted: &Slots) -> Result<bool, KeyStoreError> {
    let plaintext = read_plaintext(files)?;
    match plaintext.iter().find(|(slot, bytes)| encrypted.get(slot) != Some(bytes)) {
        Some((slot, _)) => Err(KeyStoreError::UnexpectedPlaintext { slot: *slot }),
        None => Ok(!plaintext.is_empty()),
    }
}

/// Replaces the encrypted file with plaintext key files. It is deleted last, so an interrupted call can be repeated.
pub(super) fn write_plaintext(files: &dyn KeyStore, data: &DataDirectory, slots: &Slots) -> Result<(), KeyStoreError> {
    slots.iter().try_for_each(|(slot, bytes)| files.write(*slot, bytes))?;
    data.set_keys_encrypted(false)?;
    files.delete(KeySlot::Encrypted)
}

/// The progress of a store's migration from plaintext.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The keys stay in plaintext files until [`EncryptedKeyStore::encrypt`] is called.
    Deferred,
    /// The encrypted file may be missing, and plaintext files may exist. No slot changes until both are corrected.
    Migrating,
    Encrypted,
}

pub(super) struct EncryptedKeyStore {
    /// The store that holds the encrypted file, or the plaintext files.
    pub(super) files: Arc<dyn KeyStore>,
    pub(super) data: Arc<DataDirectory>,
    pub(super) entropy: Arc<dyn Entropy>,
    pub(super) data_key: DataKey,
    /// The lock also serializes the updates of the encrypted file.
    pub(super) phase: Mutex<Phase>,
}

impl EncryptedKeyStore {
    pub(super) fn is_deferred(&self) -> bool {
        *self.phase.lock() == Phase::Deferred
    }

    pub(super) fn is_encrypted(&self) -> bool {
        *self.phase.lock() == Phase::Encrypted
    }

    /// Encrypts the plaintext key files, and records that in the identity file. Idempotent.
    pub(super) fn encrypt(&self) -> Result<(), KeyStoreError> {
        let mut phase = self.phase.lock();
        if *phase == Phase::Encrypted {
            // A new server writes its identity file after its first keys.
            return Ok(self.data.set_keys_encrypted(true)?);
        }

        *phase = Phase::Migrating;
        self.migrate(&mut phase)
    }

    /// Checks the files in the same way as a restart.
    pub(super) fn verify(&self) -> Result<(), KeyStoreError> {
        let phase = self.phase.lock();
        has_plaintext_copies(&*self.files, &self.load(*phase)?).map(drop)
    }

    pub(super) fn save(&self, slots: &Slots) -> Result<(), KeyStoreError> {
        self.files.write(KeySlot::Encrypted, &self.data_key.encrypt(slots, &*self.entropy)?)
    }

    fn migrate(&self, phase: &mut Phase) -> Result<(), KeyStoreError> {
        let slots = self.load(*phase)?;
        // Write nothing, because a key file in an otherwise empty data directory indicates an interrupted bootstrap.
        if slots.is_empty() {
            return Ok(());
        }

        self.save(&slots)?;
        self.data.set_keys_encrypted(true)?;

        let plaintext = Vec::from_iter(self.files.list()?.into_iter().filter(|slot| *slot != KeySlot::Encrypted));
        plaintext.iter().try_for_each(|slot| self.files.delete(*slot))?;
        if !plaintext.is_empty() {
            log::info!(wrapping_key = self.data_key.wrapped.wrapping_key, "encrypted this server's private keys");
        }

        *phase = Phase::Encrypted;
        Ok(())
    }

    fn load(&self, phase: Phase) -> Result<Slots, KeyStoreError> {
        match read_file(&*self.files)? {
            Some(file) => self.data_key.decrypt(&file),
            None if phase == Phase::Encrypted => Err(damaged("it is missing")),
            None => read_plaintext(&*self.files),
        }
    }

    /// Applies `in_files` while the migration is deferred, and otherwise `in_slots`.
    fn update(
        &self,
        in_files: impl FnOnce(&dyn KeyStore) -> Result<(), KeyStoreError>,
        in_slots: impl FnOnce(&mut Slots) -> Result<(), KeyStoreError>,
    ) -> Result<(), KeyStoreError> {
        let mut phase = self.phase.lock();
        match *phase {
            Phase::Deferred => return in_files(&*self.files),
            Phase::Migrating => self.migrate(&mut phase)?,
            Phase::Encrypted => {}
        }

        let mut slots = self.load(*phase)?;
        in_slots(&mut slots)?;
        if slots.is_empty() && *phase == Phase::Migrating { Ok(()) } else { self.save(&slots) }
    }
}

impl KeyStore for EncryptedKeyStore {
    fn read(&self, slot: KeySlot) -> Result<Option<Zeroizing<Vec<u8>>>, KeyStoreError> {
        let phase = self.phase.lock();
        Ok(self.load(*phase)?.remove(&slot))
    }

    fn write(&self, slot: KeySlot, bytes: &[u8]) -> Result<(), KeyStoreError> {
        let in_slots = |slots: &mut Slots| {
            slots.insert(slot, Zeroizing::new(bytes.to_vec()));
            Ok(())
        };
        self.update(|files| files.write(slot, bytes), in_slots)
    }

    fn rename(&self, from: KeySlot, to: KeySlot) -> Result<(), KeyStoreError> {
        let in_slots = |slots: &mut Slots| {
            let bytes = slots.remove(&from).ok_or(KeyStoreError::Missing { slot: from })?;
            slots.insert(to, bytes);
            Ok(())
        };
        self.update(|files| files.rename(from, to), in_slots)
    }

    fn delete(&self, slot: KeySlot) -> Result<(), KeyStoreError> {
        let in_slots = |slots: &mut Slots| {
            slots.remove(&slot);
            Ok(())
        };
        self.update(|files| files.delete(slot), in_slots)
    }

    fn list(&self) -> Result<Vec<KeySlot>, KeyStoreError> {
        let phase = self.phase.lock();
        Ok(self.load(*phase)?.into_keys().collect())
    }
}
