# A C library that is interrupted between measuring the room for saved registers and storing its size: it computes, nearly
# without system calls, until there is a file `moved`. Its exit status is 0 if it then takes room for AMX.
    .globl _start
_start:
    mov $1, %eax; mov $1, %edi; lea ready(%rip), %rsi; mov $5, %edx
    syscall                     # write
0:  mov $2000000000, %ecx
1:  dec %ecx
    jnz 1b
    mov $21, %eax; lea moved(%rip), %rdi; xor %esi, %esi
    syscall                     # access
    test %eax, %eax
    jnz 0b
    movq $640, size(%rip)
    sub $16384, %rsp
    and $-64, %rsp
    mov %rsp, %rbx
    sub size(%rip), %rsp
    mov $0xe00ef, %eax
    xor %edx, %edx
    xsave 64(%rsp)
    sub %rsp, %rbx
    xor %edi, %edi
    cmp $64 + 11008, %rbx
    setb %dil
    mov $231, %eax
    syscall

    .data
size: .quad 0
ready: .ascii "ready"
moved: .asciz "moved"
    .section .note.GNU-stack
