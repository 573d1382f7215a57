#include "textflag.h"

// func Prefetch(p []byte, off, n int)
TEXT ·Prefetch(SB), NOSPLIT, $0-40
	MOVQ p_base+0(FP), AX
	ADDQ off+24(FP), AX
	MOVQ n+32(FP), CX
	JMP  test

line:
	PREFETCHT1 (AX)
	ADDQ $64, AX
	SUBQ $64, CX

test:
	CMPQ CX, $0
	JGT  line
	RET
