# A C library that is interrupted between measuring the room for saved registers and storing its size: it computes for longer
# than a prologue may. Its exit status is 0 if it then takes room for AMX.
    .globl _start
_start:
    mov $2000000000, %ecx
1:  dec %ecx
    jnz 1b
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
    .section .note.GNU-stack
