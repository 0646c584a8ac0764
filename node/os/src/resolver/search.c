// Calls resolver(3). This is C, because its symbols and its state differ between systems, and between versions of
// glibc, and only the headers know them.
#include <netdb.h>
#include <netinet/in.h>
#include <resolv.h>

#define CLASS_INTERNET 1

// Returns the length of the answer. If there is none, it returns -1 and stores the value of h_errno in `error`.
int detcd_search(const char *name, int type, unsigned char *answer, int room, int *error) {
#ifdef __linux__
    // Each thread has its own state here, and musl has no res_nsearch.
    int length = res_search(name, CLASS_INTERNET, type, answer, room);
    *error = h_errno;
#else
    struct __res_state state = {0};
    if (res_ninit(&state) != 0) {
        *error = NO_RECOVERY;
        return -1;
    }
    int length = res_nsearch(&state, name, CLASS_INTERNET, type, answer, room);
    *error = state.res_h_errno;
    res_ndestroy(&state);
#endif
    return length;
}
