/* The permission to use AMX, where the processor has it, stays as the program has asked for it. */
#include "guest.h"

enum { GET_PERMISSION = 0x1022, ASK_PERMISSION = 0x1023, TILES = 18 };

static void stays(bool is_permitted)
{
    for (int i = 0; i < 30; i++, pause_ms(5)) {
        uint64_t permitted;
        OKAY(syscall(SYS_arch_prctl, GET_PERMISSION, &permitted));
        EQUAL(permitted >> TILES & 1, is_permitted);
    }
}

int main(void)
{
    stays(false);
    bool is_permitted = syscall(SYS_arch_prctl, ASK_PERMISSION, TILES) == 0;
    stays(is_permitted);
    EXITS(CHILD(stays(is_permitted)), 0);
    return ok("amx_permission");
}
