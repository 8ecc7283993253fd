//! Manages the session and login of one HSM token. If the session is lost, a call logs in again and retries once. A PIN
//! that the token rejected is never retried.

use std::{collections::VecDeque, sync::Arc};

use carrack_authority::text::redacted::Redacted;
use cryptoki::{
    error::{Error, RvError},
    mechanism::MechanismType,
    session::{Session, UserType},
    slot::Slot,
    types::AuthPin,
};
use parking_lot::Mutex;
use zeroize::Zeroizing;

use crate::{
    code,
    error::HsmError,
    module::Module,
    pin::{check_characters, check_length},
};

/// Number of rejected PINs to remember per token. It exceeds the number of failed logins that locks a token.
const REFUSED_MAX: usize = 16;

/// An HSM token that this process has opened.
pub(crate) struct Token {
    module: Arc<Module>,
    label: String,
    state: Mutex<TokenState>,
}

#[derive(Default)]
struct TokenState {
    /// The number of live [`Login`]s. When it reaches zero, the session is closed and the PIN is erased.
    logins: usize,
    pin: Zeroizing<String>,
    /// The most recent PINs that the token rejected, at most [`REFUSED_MAX`].
    rejected_pins: VecDeque<Zeroizing<String>>,
    active: Option<TokenSession>,
    /// The number of sessions opened so far.
    sessions: u64,
}

/// An open, logged-in session with an HSM token.
pub(crate) struct TokenSession {
    /// The token's label, formatted for messages.
    pub(crate) token: String,
    pub(crate) session: Session,
    pub(crate) slot: Slot,
    /// The mechanisms that the token supports.
    pub(crate) mechanisms: Vec<MechanismType>,
    /// The session's sequence number. Object handles are valid only within one session.
    pub(crate) number: u64,
}

/// An error from an operation on an HSM session.
pub(crate) enum SessionError {
    /// A PKCS#11 call failed.
    Call(Error),
    /// Any other error, already converted to an [`HsmError`].
    Known(HsmError),
}

impl From<Error> for SessionError {
    fn from(error: Error) -> Self {
        Self::Call(error)
    }
}

impl From<HsmError> for SessionError {
    fn from(error: HsmError) -> Self {
        Self::Known(error)
    }
}

impl Token {
    /// Creates a token of `module` that is not logged in yet.
    pub(crate) fn new(module: Arc<Module>, label: &str) -> Self {
        Self { module, label: label.into(), state: Mutex::default() }
    }

    pub(crate) fn label(&self) -> &str {
        &self.label
    }

    /// Logs in, or shares the existing login if it used the same PIN.
    pub(crate) fn log_in(self: &Arc<Self>, pin: &Zeroizing<String>) -> Result<Login, HsmError> {
        let mut state = self.state.lock();
        if state.active.is_none() || state.pin != *pin {
            // Open a new session, because reusing a login with another PIN would hide that this PIN is wrong. If it is
            // wrong, holders of the earlier login log in again with the stored PIN on their next call.
            self.open(&mut state, pin)?;
            state.pin = pin.clone();
        }

        state.logins += 1;
        Ok(Login { token: Arc::clone(self) })
    }

    fn open<'a>(&self, state: &'a mut TokenState, pin: &Zeroizing<String>) -> Result<&'a TokenSession, HsmError> {
        let malformed = |defect| HsmError::MalformedPin { token: self.display_label(), defect };
        check_characters(pin).map_err(malformed)?;
        if state.rejected_pins.contains(pin) {
            return Err(HsmError::PinRefusedBefore { token: self.display_label() });
        }

        // Close the old session before opening the next, because some tokens support only one.
        state.active = None;
        self.module.reinitialize_for(self);

        let slot = self.module.slot(&self.label)?;
        let context = self.module.context();
        let info = context.get_token_info(slot).map_err(|error| self.refused(&error))?;
        check_length(pin, info.min_pin_length(), info.max_pin_length()).map_err(malformed)?;

        // Some modules open only read-write sessions.
        let session = context.open_ro_session(slot).or_else(|error| context.open_rw_session(slot).map_err(|_| error));
        let session = session.map_err(|error| self.refused(&error))?;
        if let Err(error) = login_as_user(&session, pin) {
            self.module.record_error(&error);
            let error = login_error(self.display_label(), &error);
            if matches!(error, HsmError::WrongPin { .. }) {
                state.rejected_pins.truncate(REFUSED_MAX - 1);
                state.rejected_pins.push_front(pin.clone());
            }
            return Err(error);
        }

        let mechanisms = context.get_mechanism_list(slot).map_err(|error| self.refused(&error))?;
        state.sessions += 1;
        Ok(state.active.insert(TokenSession {
            token: self.display_label(),
            session,
            slot,
            mechanisms,
            number: state.sessions,
        }))
    }

    /// Locks the token's state and returns the guard, unless a session is open or is being opened.
    pub(crate) fn lock_if_idle(&self) -> Option<impl Sized + '_> {
        self.state.try_lock().filter(|state| state.active.is_none())
    }

    fn refused(&self, error: &Error) -> HsmError {
        self.module.record_error(error);
        refused(self.display_label(), error)
    }

    fn to_hsm_error(&self, failure: SessionError) -> HsmError {
        match failure {
            SessionError::Call(error) => self.refused(&error),
            SessionError::Known(error) => error,
        }
    }

    fn display_label(&self) -> String {
        Redacted::new(&self.label).to_string()
    }
}

fn refused(token: String, error: &Error) -> HsmError {
    HsmError::Refused { token, reason: code::describe_error(error), advice: code::advice(error) }
}

/// Converts the error of a failed login into an [`HsmError`].
fn login_error(token: String, error: &Error) -> HsmError {
    let Error::Pkcs11(code, _) = error else { return refused(token, error) };
    match code {
        RvError::PinIncorrect | RvError::PinInvalid | RvError::PinLenRange => HsmError::WrongPin { token },
        RvError::PinLocked => HsmError::PinLocked { token },
        _ => refused(token, error),
    }
}

fn login_as_user(session: &Session, pin: &Zeroizing<String>) -> Result<(), Error> {
    let pin = AuthPin::new(pin.as_str().into());
    match session.login(UserType::User, Some(&pin)) {
        // The token did not check the PIN, so log out and in again. Otherwise a wrong PIN would go unnoticed until the
        // next restart.
        Err(Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => {
            session.logout()?;
            session.login(UserType::User, Some(&pin))
        }
        other => other,
    }
}

/// A reference-counted login to an HSM token. The session is closed when the last login is dropped.
pub(crate) struct Login {
    token: Arc<Token>,
}

impl Login {
    /// Runs `work` with the token's session. If the session or login was lost, logs in again and runs `work` a second
    /// time, so `work` must be safe to repeat.
    pub(crate) fn with_session<T>(
        &self,
        work: impl Fn(&TokenSession) -> Result<T, SessionError>,
    ) -> Result<T, HsmError> {
        let token = &self.token;
        let mut state = token.state.lock();

        if let Some(active) = &state.active {
            match work(active) {
                Err(SessionError::Call(error)) if code::is_session_lost(&error) => {
                    let reason = code::describe_error(&error);
                    tracing::warn!(token = token.display_label(), reason, "the HSM session was lost; logging in again");
                }
                result => return result.map_err(|failure| token.to_hsm_error(failure)),
            }
        }

        let pin = state.pin.clone();
        work(token.open(&mut state, &pin)?).map_err(|failure| token.to_hsm_error(failure))
    }

    /// Opens an additional read-write session, which shares the existing login.
    pub(crate) fn open_write_session(&self, slot: Slot) -> Result<Session, Error> {
        self.token.module.context().open_rw_session(slot)
    }

    /// Returns the token's label, formatted for messages.
    pub(crate) fn display_label(&self) -> String {
        self.token.display_label()
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        let mut state = self.token.state.lock();
        state.logins -= 1;
        if state.logins == 0 {
            state.active = None;
            state.pin = Zeroizing::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use cryptoki::context::Function;

    use super::*;

    #[test]
    fn login_errors_distinguish_a_wrong_locked_and_missing_pin() {
        let message = |code| login_error("roots".into(), &Error::Pkcs11(code, Function::Login)).to_string();

        let incorrect = message(RvError::PinIncorrect);
        assert!(incorrect.starts_with("the HSM token `roots` rejected the PIN; "), "{incorrect}");
        assert!(incorrect.contains("is not retried"), "{incorrect}");

        assert!(message(RvError::PinLocked).contains("is locked after too many failed logins; the token's security"));

        let without_pin = message(RvError::UserPinNotInitialized);
        assert!(without_pin.contains("C_Login: CKR_USER_PIN_NOT_INITIALIZED"), "{without_pin}");
        assert!(without_pin.contains("set one with the HSM's own tools"), "{without_pin}");
    }
}
