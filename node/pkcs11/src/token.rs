//! One token: its session and its login, opened anew once when they end. A PIN that the token refused is not tried again.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use carrack_authority::redacted::Given;
use cryptoki::{
    error::{Error, RvError},
    mechanism::MechanismType,
    session::{Session, UserType},
    slot::Slot,
    types::AuthPin,
};
use zeroize::Zeroizing;

use crate::{
    code,
    error::HsmError,
    module::Module,
    pin::{check_characters, check_length},
};

/// How many refused PINs are remembered for a token: more than it takes to lock one.
const REFUSED_MAX: usize = 16;

/// A token that was opened.
pub(crate) struct Token {
    module: Arc<Module>,
    label: String,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// How many [`Login`]s there are. With none, the session is closed and the PIN forgotten.
    logins: usize,
    pin: Zeroizing<String>,
    /// The newest PINs that the token refused, at most [`REFUSED_MAX`].
    refused: VecDeque<Zeroizing<String>>,
    opened: Option<Opened>,
    /// How many sessions were opened.
    sessions: u64,
}

/// An open session, logged in.
pub(crate) struct Opened {
    /// The token's label, as messages show it.
    pub(crate) token: String,
    pub(crate) session: Session,
    pub(crate) slot: Slot,
    /// The mechanisms of the token.
    pub(crate) mechanisms: Vec<MechanismType>,
    /// Handles of objects count for one session only: this is its number.
    pub(crate) number: u64,
}

/// Why work with a session failed.
pub(crate) enum Failure {
    /// The module refused a call.
    Call(Error),
    /// Something else, said already.
    Known(HsmError),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Call(error)
    }
}

impl From<HsmError> for Failure {
    fn from(error: HsmError) -> Self {
        Self::Known(error)
    }
}

impl Token {
    /// A token of this module that nobody has logged in to.
    pub(crate) fn new(module: Arc<Module>, label: &str) -> Self {
        Self { module, label: label.into(), state: Mutex::default() }
    }

    /// Its label.
    pub(crate) fn label(&self) -> &str {
        &self.label
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Logs in, or shares the login that there is, if it was made with the same PIN.
    pub(crate) fn log_in(self: &Arc<Self>, pin: &Zeroizing<String>) -> Result<Login, HsmError> {
        let mut state = self.lock();
        if state.opened.is_none() || state.pin != *pin {
            // A login with another PIN would hide that this one is wrong. Who has that login enters anew with its PIN.
            self.open(&mut state, pin)?;
            state.pin = pin.clone();
        }
        state.logins += 1;
        Ok(Login { token: Arc::clone(self) })
    }

    fn open<'a>(&self, state: &'a mut State, pin: &Zeroizing<String>) -> Result<&'a Opened, HsmError> {
        let malformed = |defect| HsmError::MalformedPin { token: self.shown(), defect };
        check_characters(pin).map_err(malformed)?;
        if state.refused.contains(pin) {
            return Err(HsmError::PinRefusedBefore { token: self.shown() });
        }
        // Closed before the next one opens: some tokens have room for one only.
        state.opened = None;
        self.module.mend_for(self);
        let slot = self.module.slot(&self.label)?;
        let context = self.module.context();
        let info = context.get_token_info(slot).map_err(|error| self.refused(&error))?;
        check_length(pin, info.min_pin_length(), info.max_pin_length()).map_err(malformed)?;
        // Some modules open only read-write sessions.
        let session = context.open_ro_session(slot).or_else(|error| context.open_rw_session(slot).map_err(|_| error));
        let session = session.map_err(|error| self.refused(&error))?;
        if let Err(error) = enter(&session, pin) {
            self.module.saw(&error);
            let error = not_entered(self.shown(), &error);
            if matches!(error, HsmError::WrongPin { .. }) {
                state.refused.truncate(REFUSED_MAX - 1);
                state.refused.push_front(pin.clone());
            }
            return Err(error);
        }
        let mechanisms = context.get_mechanism_list(slot).map_err(|error| self.refused(&error))?;
        state.sessions += 1;
        Ok(state.opened.insert(Opened { token: self.shown(), session, slot, mechanisms, number: state.sessions }))
    }

    /// Its state, held, if nobody has a session or is about to open one.
    pub(crate) fn unused(&self) -> Option<impl Sized + '_> {
        self.state.try_lock().ok().filter(|state| state.opened.is_none())
    }

    fn refused(&self, error: &Error) -> HsmError {
        self.module.saw(error);
        refused(self.shown(), error)
    }

    fn said(&self, failure: Failure) -> HsmError {
        match failure {
            Failure::Call(error) => self.refused(&error),
            Failure::Known(error) => error,
        }
    }

    fn shown(&self) -> String {
        Given::new(&self.label).to_string()
    }
}

fn refused(token: String, error: &Error) -> HsmError {
    HsmError::Refused { token, reason: code::named(error), advice: code::advice(error) }
}

/// What a refused login says.
fn not_entered(token: String, error: &Error) -> HsmError {
    let Error::Pkcs11(code, _) = error else { return refused(token, error) };
    match code {
        RvError::PinIncorrect | RvError::PinInvalid | RvError::PinLenRange => HsmError::WrongPin { token },
        RvError::PinLocked => HsmError::PinLocked { token },
        _ => refused(token, error),
    }
}

fn enter(session: &Session, pin: &Zeroizing<String>) -> Result<(), Error> {
    let pin = AuthPin::new(pin.as_str().into());
    match session.login(UserType::User, Some(&pin)) {
        // The token did not look at the PIN, and a wrong one would be found out at the next start.
        Err(Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => {
            session.logout()?;
            session.login(UserType::User, Some(&pin))
        }
        other => other,
    }
}

/// A login to a token, which lasts while somebody has it.
pub(crate) struct Login {
    token: Arc<Token>,
}

impl Login {
    /// Works with the token. If its session or login has ended, the work is done once more with a new one; it must bear that.
    pub(crate) fn work<T>(&self, work: impl Fn(&Opened) -> Result<T, Failure>) -> Result<T, HsmError> {
        let token = &self.token;
        let mut state = token.lock();
        if let Some(opened) = &state.opened {
            match work(opened) {
                Err(Failure::Call(error)) if code::is_lost(&error) => {
                    let reason = code::named(&error);
                    tracing::warn!(token = token.shown(), reason, "the session with the HSM ended: logging in again");
                }
                done => return done.map_err(|failure| token.said(failure)),
            }
        }
        let pin = state.pin.clone();
        work(token.open(&mut state, &pin)?).map_err(|failure| token.said(failure))
    }

    /// A second session, which may write. The login counts for it too.
    pub(crate) fn writing(&self, slot: Slot) -> Result<Session, Error> {
        self.token.module.context().open_rw_session(slot)
    }

    /// The token's label, as messages show it.
    pub(crate) fn shown(&self) -> String {
        self.token.shown()
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        let mut state = self.token.lock();
        state.logins -= 1;
        if state.logins == 0 {
            state.opened = None;
            state.pin = Zeroizing::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use cryptoki::context::Function;

    use super::*;

    #[test]
    fn a_refused_login_says_whether_the_pin_is_wrong_or_locked() {
        let said = |code| not_entered("roots".into(), &Error::Pkcs11(code, Function::Login)).to_string();
        assert!(said(RvError::PinIncorrect).starts_with("the token `roots` refused the PIN; it is not tried again"));
        assert!(said(RvError::PinLocked).contains("is locked after too many wrong ones; its security officer can"));
        let without_pin = said(RvError::UserPinNotInitialized);
        assert!(without_pin.contains("C_Login: CKR_USER_PIN_NOT_INITIALIZED"), "{without_pin}");
        assert!(without_pin.contains("set one with the HSM's own tools"), "{without_pin}");
    }
}
