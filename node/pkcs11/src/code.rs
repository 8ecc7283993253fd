//! Formats PKCS#11 return codes with their names from the specification, so that operators can search for them. Also
//! classifies the codes and gives advice for some of them.

use cryptoki::{
    context::Function,
    error::{Error, RvError},
};

/// Formats a failed PKCS#11 call and its return code, as in `C_Sign: CKR_DEVICE_ERROR`.
pub(crate) fn describe_error(error: &Error) -> String {
    match error {
        Error::Pkcs11(code, function) => format!("C_{function:?}: {}", code_name(*code)),
        other => other.to_string(),
    }
}

fn code_name(code: RvError) -> String {
    match code {
        RvError::VendorDefined(number) | RvError::UnknownErrorCode(number) => format!("code {number:#010x}"),
        known => format!("CKR_{}", to_screaming_snake_case(&format!("{known:?}"))),
    }
}

fn to_screaming_snake_case(name: &str) -> String {
    let mut text = String::new();
    for character in name.chars() {
        if character.is_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.extend(character.to_uppercase());
    }
    text
}

/// Returns advice for the HSM's operator on how to resolve an error.
pub(crate) fn advice(error: &Error) -> &'static str {
    let Error::Pkcs11(code, function) = error else {
        return "the PKCS#11 module's version may be unsupported";
    };

    match code {
        RvError::KeyFunctionNotPermitted if matches!(function, Function::EncryptInit | Function::DecryptInit) => {
            "the key needs the attributes CKA_ENCRYPT and CKA_DECRYPT"
        }
        RvError::KeyFunctionNotPermitted => {
            "the key is not permitted to sign: set its CKA_SIGN attribute, or generate another key"
        }
        RvError::UserPinNotInitialized => "the token has no user PIN yet: set one with the HSM's own tools",
        RvError::PinExpired => "the PIN has expired: set a new one with the HSM's own tools",
        RvError::SessionCount => "the HSM token has no free sessions: close a session that another program has open",
        RvError::TokenWriteProtected => "the HSM token is write-protected",
        RvError::DeviceMemory => "the HSM token's memory is full",
        RvError::UserNotLoggedIn => {
            "keys that require the PIN for each signature (CKA_ALWAYS_AUTHENTICATE) cannot be used"
        }
        _ => "test the HSM with its own tools, and check its log",
    }
}

/// Returns whether the session, the login or an object handle is no longer valid, so that logging in again may help.
pub(crate) fn is_session_lost(error: &Error) -> bool {
    use RvError as Code;

    let Error::Pkcs11(code, _) = error else { return false };
    matches!(
        code,
        Code::SessionHandleInvalid
            | Code::SessionClosed
            | Code::UserNotLoggedIn
            | Code::DeviceRemoved
            | Code::TokenNotPresent
            // Modules for network HSMs return this code when their connection is lost.
            | Code::DeviceError
            // Handles of private objects become invalid when the login that found them ends.
            | Code::KeyHandleInvalid
            | Code::ObjectHandleInvalid
    )
}

/// Returns whether the PKCS#11 module itself has failed, so that reinitializing it may help.
pub(crate) fn is_module_failure(error: &Error) -> bool {
    matches!(error, Error::Pkcs11(RvError::GeneralError | RvError::CryptokiNotInitialized, _))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn return_codes_use_their_pkcs11_names() {
        let describe = |code| describe_error(&Error::Pkcs11(code, Function::SignInit));
        assert_eq!(describe(RvError::SessionHandleInvalid), "C_SignInit: CKR_SESSION_HANDLE_INVALID");
        assert_eq!(describe(RvError::RandomNoRng), "C_SignInit: CKR_RANDOM_NO_RNG");
        assert_eq!(describe(RvError::VendorDefined(0x8000_0001)), "C_SignInit: code 0x80000001");
    }

    #[test]
    fn only_session_and_device_errors_count_as_a_lost_session() {
        let is_lost = |code| is_session_lost(&Error::Pkcs11(code, Function::Sign));

        for code in [RvError::SessionHandleInvalid, RvError::DeviceRemoved, RvError::UserNotLoggedIn] {
            assert!(is_lost(code), "{code:?}");
        }
        for code in [RvError::PinIncorrect, RvError::PinLocked, RvError::MechanismInvalid, RvError::GeneralError] {
            assert!(!is_lost(code), "{code:?}");
        }
    }
}
