/* A PKCS#11 module that wraps SoftHSM and adds the restrictions of real HSMs:
 * no explicit CKA_PRIVATE on a public key (AWS CloudHSM rejects false, YubiHSM true), no read-only sessions,
 * no change of CKA_ID, and searches only by class, ID and label (YubiHSM). */

#include <dlfcn.h>

typedef unsigned long word;
typedef struct { word type; void *value; word length; } attribute;
/* CK_FUNCTION_LIST of PKCS#11 2.40, and the positions of the functions that are replaced. */
typedef struct { unsigned char version[2]; void *functions[68]; } function_list;
enum { OPEN_SESSION = 12, SET_ATTRIBUTE_VALUE = 25, FIND_OBJECTS_INIT = 26, GENERATE_KEY_PAIR = 59 };
enum { CKA_CLASS = 0, CKA_PRIVATE = 2, CKA_LABEL = 3, CKA_ID = 0x102, CKF_RW_SESSION = 2 };
enum { CKR_FUNCTION_FAILED = 6, CKR_ATTRIBUTE_READ_ONLY = 0x10, CKR_ATTRIBUTE_VALUE_INVALID = 0x13 };

static function_list *real, wrapped;
#define REAL(position, function) ((__typeof__(&function))real->functions[position])

static word open_session(word slot, word flags, void *application, void *notify, word *session) {
    if (!(flags & CKF_RW_SESSION)) return CKR_FUNCTION_FAILED;
    return REAL(OPEN_SESSION, open_session)(slot, flags, application, notify, session);
}

static word set_attributes(word session, word object, attribute *attributes, word count) {
    return CKR_ATTRIBUTE_READ_ONLY;
}

static word find(word session, attribute *wanted, word count) {
    attribute nothing = { CKA_LABEL, "no such label", 13 };
    for (word i = 0; i < count; i++) {
        word type = wanted[i].type;
        if (type != CKA_CLASS && type != CKA_ID && type != CKA_LABEL) return REAL(FIND_OBJECTS_INIT, find)(session, &nothing, 1);
    }
    return REAL(FIND_OBJECTS_INIT, find)(session, wanted, count);
}

static word generate(word session, void *mechanism, attribute *public, word public_count, attribute *private, word private_count,
                     word *public_key, word *private_key) {
    for (word i = 0; i < public_count; i++) {
        if (public[i].type == CKA_PRIVATE) return CKR_ATTRIBUTE_VALUE_INVALID;
    }
    return REAL(GENERATE_KEY_PAIR, generate)(session, mechanism, public, public_count, private, private_count, public_key, private_key);
}

word C_GetFunctionList(function_list **list) {
    void *module = dlopen(MODULE, RTLD_NOW);
    if (!module || ((__typeof__(&C_GetFunctionList))dlsym(module, "C_GetFunctionList"))(&real)) return CKR_FUNCTION_FAILED;
    wrapped = *real;
    /* SoftHSM may report version 3, whose list is longer. */
    wrapped.version[0] = 2;
    wrapped.version[1] = 40;
    wrapped.functions[OPEN_SESSION] = open_session;
    wrapped.functions[SET_ATTRIBUTE_VALUE] = set_attributes;
    wrapped.functions[FIND_OBJECTS_INIT] = find;
    wrapped.functions[GENERATE_KEY_PAIR] = generate;
    *list = &wrapped;
    return 0;
}
