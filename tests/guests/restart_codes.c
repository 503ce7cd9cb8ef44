/* A program computes with the numbers in rax by which the kernel marks interrupted calls: they stay as they are. */
#include "guest.h"

int main(void)
{
    for (long code = -512; code >= -516; code--) {
        long left = 400 * 1000 * 1000, held = code;
        __asm__ volatile("1: dec %0; jnz 1b" : "+r"(left), "+a"(held));
        EQUAL(held, code);
    }
    return ok("restart_codes");
}
