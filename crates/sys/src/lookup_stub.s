// The code that lookup_stub.rs describes.
.pushsection .rodata
.global homenode_lookup, homenode_lookup_saved, homenode_lookup_decided, homenode_lookup_end

.macro homenode_restore
    mov rdi, [rsp - 160]
    mov rsi, [rsp - 152]
    mov rdx, [rsp - 144]
    mov r8, [rsp - 136]
    mov rcx, [rsp - 168]
.endm

homenode_lookup:
.Ltable:
    mov [rsp - 176], rax
    mov [rsp - 168], rcx
    mov [rsp - 160], rdi
    mov [rsp - 152], rsi
    mov [rsp - 144], rdx
    mov [rsp - 136], r8
homenode_lookup_saved:
    cmp eax, 1                      // write
    je .Lwrite
    cmp eax, 3                      // read, close
    jbe .Lfile
    cmp eax, 5                      // fstat
    je .Lfile
    cmp eax, 17                     // pread64
    je .Lfile

// A call with a path. rdi becomes the path, rsi the place for data, and r8 the index of the result in an entry.
    mov r8d, 10
    cmp eax, 89                     // readlink
    jne .Lno_link
    test edx, edx
    jg .Lsearch
    jmp .Lcall
.Lno_link:
    mov r8d, 8
    cmp eax, 4                      // stat
    je .Lsearch
    inc r8d
    cmp eax, 6                      // lstat
    je .Lsearch
    cmp eax, 21                     // access
    jne .Lwith_directory
    mov r8d, esi
    cmp esi, 8
    jb .Lsearch
    jmp .Lcall
.Lwith_directory:
    cmp eax, 257                    // openat
    je .Lopen_flags
    cmp r10d, {empty_path}          // newfstatat
    je .Lfile
    cmp r10d, {no_follow}
    je .Lskip_directory
    dec r8d
    test r10d, r10d
    jz .Lskip_directory
    jmp .Lcall
.Lopen_flags:
    mov r8d, 11
    test edx, {not_reading}
    jnz .Lcall
.Lskip_directory:
    mov rdi, rsi
    mov rsi, rdx

// Hash an absolute path. Libraries try calls with a null pointer.
.Lsearch:
    test rdi, rdi
    jz .Lcall
    cmp byte ptr [rdi], 47
    jne .Lcall
    xor eax, eax
    mov r11, rdi
.Lhash:
    movzx ecx, byte ptr [r11]
    inc r11
    xor eax, ecx
    imul eax, eax, {factor}
    test ecx, ecx
    jnz .Lhash
    shr eax, {shift}
    lea r11, [rip + .Ltable]
    mov eax, [r11 + rax * 4 + {buckets}]
    test eax, eax
    jz .Lcall
    add r11, rax
    xor ecx, ecx
.Lcompare:
    movzx eax, byte ptr [rdi + rcx]
    cmp al, [r11 + rcx + {path}]
    jne .Lcall
    inc ecx
    test eax, eax
    jnz .Lcompare

// r11 is the entry, and rcx the length of the path with its zero.
    movzx eax, byte ptr [r11 + r8]
    cmp eax, {unknown}
    je .Lcall
    neg rax
    jnz .Lanswer
    sub r8d, 8
    jb .Lanswer
    sub rdi, rsi
    add rdi, rcx
    cmp r8d, 2
    je .Llink
    ja .Lopen
    imul r8d, r8d, 144
    lea r11, [r11 + r8 + {stat}]
    mov edx, 144
    jmp .Lunless_over_path
.Llink:
    cmp edx, [r11 + {target_bytes}]
    cmova edx, [r11 + {target_bytes}]
    lea r11, [r11 + rcx + {path}]
    mov eax, edx
// Data that would overwrite the path are left to the call: an interrupted thread makes it again.
.Lunless_over_path:
    add rcx, rdx
    cmp rdi, rcx
    jb .Lcall
.Lcopy:
    mov rdi, rsi
    mov rsi, r11
    mov ecx, edx
    rep movsb
.Lanswer:
    mov [rsp - 184], rax
    jmp .Lanswered

.Lopen:
    mov r8, [rip + .Ltable - {file}]
    shr r8, {fd_shift}
    mov ecx, edx
    and ecx, {nonblock}
    shl ecx, {nonblock_shift}
    and edx, {cloexec}
    shl edx, {cloexec_shift}
    or edx, ecx
    lea rcx, [rip + .Ltable]
    sub r11, rcx
    shl r11, 32
    or rdx, r11
    mov rax, r8
    shl rax, {fd_shift}
    or rdx, rax
    or rax, {may_open}
    jmp .Lnote_file

// A call with a descriptor. ecx becomes its number, rax the state of the open file, and r11 the entry of that.
.Lfile:
    mov ecx, eax
    mov rax, [rip + .Ltable - {file}]
    mov r11, rax
    shr r11, {fd_shift}
    cmp edi, r11d
    jne .Lcall
    mov r11, rax
    shr r11, 32
    and r11d, {entry_mask}
    jz .Lcall
    cmp ecx, 3
    je .Lclose
// An entry is valid while its bucket points to it.
    lea rdi, [rip + .Ltable]
    mov r8d, [rdi + r11 + {bucket}]
    cmp r11d, [rdi + r8 * 4 + {buckets}]
    jne .Lcall
    add r11, rdi
    test rsi, rsi
    jz .Lcall
    cmp ecx, 5
    je .Lstatus
    cmp ecx, 262
    jne .Lread
    cmp byte ptr [rsi], 0
    jne .Lcall
    sub rsi, rdx
    cmp rsi, 144
    jb .Lcall
    mov rsi, rdx
.Lstatus:
    add r11, {stat}
    mov edx, 144
    xor eax, eax
    jmp .Lcopy
.Lclose:
    xor r8d, r8d
    mov edx, edi
    shl rdx, {fd_shift}
    or rdx, {may_open}
    jmp .Lnote_file
// rdi becomes the position, and r8 the number of bytes. The kernel refuses a buffer that ends beyond user space.
.Lread:
    mov edi, eax
    and edi, {position_mask}
    test ecx, ecx
    cmovnz rdi, r10
    mov r8, [r11 + {stat} + 48]
    sub r8, rdi
    jb .Lcall
    cmp r8, rdx
    cmova r8, rdx
    add rdx, rsi
    jc .Lcall
    add rdx, 4095
    jc .Lcall
    shr rdx, 47
    jnz .Lcall
    lea rdx, [rdi + r8]
    cmp rdx, [r11 + {content_bytes}]
    ja .Lcall
    lea rdx, [rax + r8]
    test ecx, ecx
    cmovnz rdx, rax
    mov ecx, [r11 + {content}]
    add rdi, rcx
    add rdi, r11
    xchg rdi, rsi
    mov ecx, r8d
    rep movsb
.Lnote_file:
    lea rdi, [rip + .Ltable - {file}]
    jmp .Lnote

// The table has no answer.
.Lcall:
    mov rax, [rsp - 176]
    homenode_restore
    jmp rcx

.Lwrite:
    cmp edi, [rip + .Ltable - {writes_fd}]
    jne .Lcall
    mov rax, [rip + .Ltable - {writes}]
    mov rcx, rax
    shr rcx, 32
    sub ecx, eax
    lea r8, [rdx - 1]
    cmp r8, rcx
    jae .Lcall
    lea rdi, [rip + .Ltable - {data}]
    mov ecx, eax
    add rdi, rcx
    mov ecx, edx
    rep movsb
    mov r8, rdx
    add rdx, rax
    lea rdi, [rip + .Ltable - {writes}]

// The call has result r8 if the word at rdi can be changed from rax to rdx.
.Lnote:
    mov [rsp - 184], r8
    lock cmpxchg [rdi], rdx
homenode_lookup_decided:
    jne .Lcall
.Lanswered:
    mov rax, [rsp - 184]
    homenode_restore
    add rcx, 2
    jmp rcx
homenode_lookup_end:
.purgem homenode_restore
.popsection
