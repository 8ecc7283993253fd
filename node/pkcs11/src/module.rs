//! The PKCS#11 modules that this process has loaded. PKCS#11 allows one initialization of a module per process, and a
//! login applies to the whole process, so all users of a token share its login. A module that has lost its HSM may need
//! to be reinitialized before it can reconnect.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use carrack_authority::text::redacted::Redacted;
use cryptoki::{
    context::{CInitializeArgs, CInitializeFlags, Pkcs11},
    error::{Error, RvError},
    slot::Slot,
};
use parking_lot::Mutex;

use crate::{code, error::HsmError, token::Token};

/// The loaded modules, bounded by the number that the configuration names. Modules are never unloaded, because other
/// threads may still be calling into them.
static MODULES: Mutex<Vec<Arc<Module>>> = Mutex::new(Vec::new());

/// Maximum number of token labels to list in an error.
const LISTED_TOKENS_MAX: usize = 16;

/// A loaded PKCS#11 module.
pub(crate) struct Module {
    path: PathBuf,
    context: Pkcs11,
    /// The tokens that have been opened, bounded by the number of tokens in the HSM.
    tokens: Mutex<Vec<Arc<Token>>>,
    /// Whether a call has failed with a code that indicates a failure of the module itself.
    is_broken: AtomicBool,
}

impl Module {
    /// Returns the module at `path`, loading and initializing it on first use.
    pub(crate) fn load(path: &Path) -> Result<Arc<Self>, HsmError> {
        let missing = |error: std::io::Error| HsmError::NoModule { path: path.into(), reason: error.to_string() };
        let path = fs::canonicalize(path).map_err(missing)?;

        let mut modules = MODULES.lock();
        if let Some(loaded) = modules.iter().find(|module| module.path == path) {
            return Ok(Arc::clone(loaded));
        }

        let context = start(&path)?;
        let module = Arc::new(Self { path, context, tokens: Mutex::default(), is_broken: AtomicBool::new(false) });
        modules.push(Arc::clone(&module));
        Ok(module)
    }

    /// Returns the token with this label.
    pub(crate) fn token(self: &Arc<Self>, label: &str) -> Result<Arc<Token>, HsmError> {
        let mut tokens = self.tokens.lock();
        if let Some(known) = tokens.iter().find(|token| token.label() == label) {
            return Ok(Arc::clone(known));
        }

        self.reinitialize_if_broken(&tokens, None);
        self.slot(label)?;

        let token = Arc::new(Token::new(Arc::clone(self), label));
        tokens.push(Arc::clone(&token));
        Ok(token)
    }

    /// Marks the module as broken if `error` is one that may require reinitialization.
    pub(crate) fn record_error(&self, error: &Error) {
        if code::is_module_failure(error) {
            self.is_broken.store(true, Ordering::Relaxed);
        }
    }

    /// Reinitializes the module if it is broken and no other token has an open session. `own` is the caller's token,
    /// which must have no open session.
    pub(crate) fn reinitialize_for(&self, own: &Token) {
        if self.is_broken.load(Ordering::Relaxed) {
            self.reinitialize_if_broken(&self.tokens.lock(), Some(own));
        }
    }

    fn reinitialize_if_broken(&self, tokens: &[Arc<Token>], own: Option<&Token>) {
        let others = tokens.iter().filter(|token| own.is_none_or(|own| !std::ptr::eq(&***token, own)));
        // Hold the tokens' locks until the function returns, because finalizing the module would close any session
        // opened in the meantime.
        let idle_guards: Option<Vec<_>> = others.map(|token| token.lock_if_idle()).collect();
        if idle_guards.is_none() || !self.is_broken.load(Ordering::Relaxed) {
            return;
        }

        let finalized = self.context.clone().finalize();
        let initialized = initialize(&self.context);
        tracing::warn!(path = %self.path.display(), finalized = finalized.is_ok(), initialized = initialized.is_ok(), "reinitializing a PKCS#11 module that stopped working");
        self.is_broken.store(initialized.is_err(), Ordering::Relaxed);
    }

    /// Returns the slot that currently holds the token with this label.
    pub(crate) fn slot(&self, label: &str) -> Result<Slot, HsmError> {
        let slots = self.context.get_slots_with_token().map_err(|error| {
            self.record_error(&error);
            not_started(&self.path, &error)
        })?;

        let mut matching = Vec::new();
        let mut others = Vec::new();
        for slot in slots {
            match self.context.get_token_info(slot) {
                Ok(token) if !token.token_initialized() => {}
                Ok(token) if token.label() == label => matching.push(slot),
                Ok(token) => others.push(format!("`{}`", Redacted::new(token.label()))),
                Err(error) => {
                    self.record_error(&error);
                    others.push(format!("a token that cannot be read ({})", code::describe_error(&error)));
                }
            }
        }

        let path = self.path.clone();
        match matching.as_slice() {
            [slot] => Ok(*slot),
            [] => Err(HsmError::NoToken {
                path,
                label: Redacted::new(label).to_string(),
                found: format_token_list(&others),
            }),
            several => {
                Err(HsmError::SeveralTokens { path, label: Redacted::new(label).to_string(), tokens: several.len() })
            }
        }
    }

    pub(crate) const fn context(&self) -> &Pkcs11 {
        &self.context
    }
}

fn start(path: &Path) -> Result<Pkcs11, HsmError> {
    let not_pkcs11 = |error: Error| HsmError::NotPkcs11 { path: path.into(), reason: code::describe_error(&error) };
    let context = Pkcs11::new(path).map_err(not_pkcs11)?;
    match initialize(&context) {
        Ok(()) => Ok(context),
        Err(error) => Err(not_started(path, &error)),
    }
}

fn initialize(context: &Pkcs11) -> Result<(), Error> {
    match context.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)) {
        // The module may already be initialized through a copy of the library or through a proxy module.
        Err(Error::Pkcs11(RvError::CryptokiAlreadyInitialized, _)) => Ok(()),
        result => result,
    }
}

fn not_started(path: &Path, error: &Error) -> HsmError {
    HsmError::NotStarted { path: path.into(), reason: code::describe_error(error) }
}

fn format_token_list(tokens: &[String]) -> String {
    let listed = tokens.iter().take(LISTED_TOKENS_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
    match tokens.len() {
        0 => "none".into(),
        count if count > LISTED_TOKENS_MAX => format!("{listed} and {} more", count - LISTED_TOKENS_MAX),
        _ => listed,
    }
}
