// Linked into both programs by `make static`. A static glibc would load the NSS modules that the
// machine's nsswitch.conf names, which are made for another glibc, and crash. This keeps it to the
// two that are built in. It is C because our Rust has no `unsafe`.
#include <nss.h>

#if !__GLIBC_PREREQ(2, 34)
#error "before glibc 2.34, even files and dns are modules"
#endif

__attribute__((constructor)) static void load_no_nss_module(void) {
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("group", "files");
    __nss_configure_lookup("initgroups", "files");
    __nss_configure_lookup("hosts", "files dns");
}
