//! The modules that this process has loaded. PKCS#11 lets a process start a module once, and a login counts for the whole process: so
//! whoever opens a token twice shares its login. A module that lost its HSM may find it again only when it is started anew.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use carrack_authority::redacted::Given;
use cryptoki::{
    context::{CInitializeArgs, CInitializeFlags, Pkcs11},
    error::{Error, RvError},
    slot::Slot,
};

use crate::{code, error::HsmError, token::Token};

/// As many as the configuration names. None is unloaded: others may still be inside.
static MODULES: Mutex<Vec<Arc<Module>>> = Mutex::new(Vec::new());

/// How many labels of tokens an error lists.
const LISTED_TOKENS_MAX: usize = 16;

/// A loaded module.
pub(crate) struct Module {
    path: PathBuf,
    context: Pkcs11,
    /// Those that were opened: as many as the HSM has at most.
    tokens: Mutex<Vec<Arc<Token>>>,
    /// Whether a call failed as calls do when the module itself no longer works.
    is_broken: AtomicBool,
}

impl Module {
    /// The module of this file, loaded and started if it was not.
    pub(crate) fn load(path: &Path) -> Result<Arc<Self>, HsmError> {
        let missing = |error: std::io::Error| HsmError::NoModule { path: path.into(), reason: error.to_string() };
        let path = fs::canonicalize(path).map_err(missing)?;
        let mut modules = MODULES.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(loaded) = modules.iter().find(|module| module.path == path) {
            return Ok(Arc::clone(loaded));
        }
        let context = start(&path)?;
        let module = Arc::new(Self { path, context, tokens: Mutex::default(), is_broken: AtomicBool::new(false) });
        modules.push(Arc::clone(&module));
        Ok(module)
    }

    /// The token with this label.
    pub(crate) fn token(self: &Arc<Self>, label: &str) -> Result<Arc<Token>, HsmError> {
        let mut tokens = self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = tokens.iter().find(|token| token.label() == label) {
            return Ok(Arc::clone(known));
        }
        self.mend(&tokens, None);
        self.slot(label)?;
        let token = Arc::new(Token::new(Arc::clone(self), label));
        tokens.push(Arc::clone(&token));
        Ok(token)
    }

    /// Remembers a failure that only a new start of the module may end.
    pub(crate) fn saw(&self, error: &Error) {
        if code::is_of_module(error) {
            self.is_broken.store(true, Ordering::Relaxed);
        }
    }

    /// Starts the module anew if it is broken and nobody else has a session. `own`: the token of the caller, who has none.
    pub(crate) fn mend_for(&self, own: &Token) {
        if self.is_broken.load(Ordering::Relaxed) {
            self.mend(&self.tokens.lock().unwrap_or_else(PoisonError::into_inner), Some(own));
        }
    }

    fn mend(&self, tokens: &[Arc<Token>], own: Option<&Token>) {
        let others = tokens.iter().filter(|token| own.is_none_or(|own| !std::ptr::eq(&***token, own)));
        // Held until the end: a session that is opened meanwhile would end with the module.
        let unused: Option<Vec<_>> = others.map(|token| token.unused()).collect();
        if unused.is_none() || !self.is_broken.load(Ordering::Relaxed) {
            return;
        }
        let ended = self.context.clone().finalize();
        let started = initialize(&self.context);
        tracing::warn!(path = %self.path.display(), finalized = ended.is_ok(), initialized = started.is_ok(), "a PKCS#11 module that no longer worked is started anew");
        self.is_broken.store(started.is_err(), Ordering::Relaxed);
    }

    /// The slot in which the token with this label is now.
    pub(crate) fn slot(&self, label: &str) -> Result<Slot, HsmError> {
        let slots = self.context.get_slots_with_token().map_err(|error| {
            self.saw(&error);
            not_started(&self.path, &error)
        })?;
        let (mut suited, mut others) = (Vec::new(), Vec::new());
        for slot in slots {
            match self.context.get_token_info(slot) {
                Ok(token) if !token.token_initialized() => {}
                Ok(token) if token.label() == label => suited.push(slot),
                Ok(token) => others.push(format!("`{}`", Given::new(token.label()))),
                Err(error) => {
                    self.saw(&error);
                    others.push(format!("one that cannot be read ({})", code::named(&error)));
                }
            }
        }
        let path = self.path.clone();
        match suited.as_slice() {
            [slot] => Ok(*slot),
            [] => Err(HsmError::NoToken { path, label: Given::new(label).to_string(), found: listed(&others) }),
            several => {
                Err(HsmError::SeveralTokens { path, label: Given::new(label).to_string(), tokens: several.len() })
            }
        }
    }

    /// The module itself.
    pub(crate) const fn context(&self) -> &Pkcs11 {
        &self.context
    }
}

fn start(path: &Path) -> Result<Pkcs11, HsmError> {
    let foreign = |error: Error| HsmError::NotPkcs11 { path: path.into(), reason: code::named(&error) };
    let context = Pkcs11::new(path).map_err(foreign)?;
    match initialize(&context) {
        Ok(()) => Ok(context),
        Err(error) => Err(not_started(path, &error)),
    }
}

fn initialize(context: &Pkcs11) -> Result<(), Error> {
    match context.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)) {
        // The same module may be loaded as a copy, or through a module that passes calls on.
        Err(Error::Pkcs11(RvError::CryptokiAlreadyInitialized, _)) => Ok(()),
        answer => answer,
    }
}

fn not_started(path: &Path, error: &Error) -> HsmError {
    HsmError::NotStarted { path: path.into(), reason: code::named(error) }
}

fn listed(tokens: &[String]) -> String {
    let shown = tokens.iter().take(LISTED_TOKENS_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
    match tokens.len() {
        0 => "no other token either".into(),
        count if count > LISTED_TOKENS_MAX => format!("{shown} and {} more", count - LISTED_TOKENS_MAX),
        _ => shown,
    }
}
