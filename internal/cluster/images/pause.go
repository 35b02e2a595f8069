package images

import (
	"archive/tar"
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// PauseImage is the reference of the built-in pause image. A new version of the image needs a new tag, because
// containerd keeps the image that it has pulled under the old one.
const PauseImage = "minato.local/pause:1"

// The pause program holds a pod's namespaces open. It blocks SIGINT, SIGTERM and SIGCHLD and then waits for them:
//
//	rt_sigprocmask(SIG_BLOCK, {INT TERM CHLD}, NULL, 8)
//	wait: switch rt_sigtimedwait({INT TERM CHLD}, NULL, NULL, 8) {
//	      case SIGCHLD: while wait4(-1, NULL, WNOHANG, NULL) > 0 {}    // it is PID 1 of a shared PID namespace
//	      case < 0:                                                     // interrupted
//	      default: exit_group(0) }
//	      goto wait
//
// The kernel discards most signals to PID 1, but not blocked ones, so the program can wait for them. It is written in
// machine code (about two hundred bytes), so that pods need no compiler, no download and no megabyte-sized binary.
// TestPause runs it.
var (
	pauseAMD64 = []byte{
		0x48, 0x83, 0xec, 0x10, // sub  rsp, 16
		0x48, 0xc7, 0x04, 0x24, 0x02, 0x40, 0x01, 0x00, // mov  qword [rsp], 1<<1 | 1<<14 | 1<<16
		0x31, 0xff, // xor  edi, edi
		0x48, 0x89, 0xe6, // mov  rsi, rsp
		0x31, 0xd2, // xor  edx, edx
		0x41, 0xba, 0x08, 0x00, 0x00, 0x00, // mov  r10d, 8
		0xb8, 0x0e, 0x00, 0x00, 0x00, // mov  eax, 14         rt_sigprocmask
		0x0f, 0x05, // syscall
		0x48, 0x89, 0xe7, // wait: mov rdi, rsp
		0x31, 0xf6, // xor  esi, esi
		0x31, 0xd2, // xor  edx, edx
		0x41, 0xba, 0x08, 0x00, 0x00, 0x00, // mov  r10d, 8
		0xb8, 0x80, 0x00, 0x00, 0x00, // mov  eax, 128        rt_sigtimedwait
		0x0f, 0x05, // syscall
		0x83, 0xf8, 0x11, // cmp  eax, 17         SIGCHLD
		0x74, 0x0d, // je   reap
		0x85, 0xc0, // test eax, eax
		0x78, 0xe3, // js   wait
		0x31, 0xff, // xor  edi, edi
		0xb8, 0xe7, 0x00, 0x00, 0x00, // mov  eax, 231        exit_group
		0x0f, 0x05, // syscall
		0x48, 0xc7, 0xc7, 0xff, 0xff, 0xff, 0xff, // reap: mov rdi, -1
		0x31, 0xf6, // xor  esi, esi
		0xba, 0x01, 0x00, 0x00, 0x00, // mov  edx, 1          WNOHANG
		0x45, 0x31, 0xd2, // xor  r10d, r10d
		0xb8, 0x3d, 0x00, 0x00, 0x00, // mov  eax, 61         wait4
		0x0f, 0x05, // syscall
		0x85, 0xc0, // test eax, eax
		0x7f, 0xe4, // jg   reap
		0xeb, 0xbc, // jmp  wait
	}
	pauseARM64 = []uint32{
		0xd10043ff,             // sub  sp, sp, #16
		0xd2880040, 0xf2a00020, // mov  x0, #1<<1 | 1<<14 | 1<<16
		0xf90003e0, // str  x0, [sp]
		0xaa1f03e0, // mov  x0, xzr
		0x910003e1, // mov  x1, sp
		0xaa1f03e2, // mov  x2, xzr
		0xb27d03e3, // mov  x3, #8
		0xd28010e8, // mov  x8, #135        rt_sigprocmask
		0xd4000001, // svc  #0
		0x910003e0, // wait: mov x0, sp
		0xaa1f03e1, // mov  x1, xzr
		0xaa1f03e2, // mov  x2, xzr
		0xb27d03e3, // mov  x3, #8
		0xd2801128, // mov  x8, #137        rt_sigtimedwait
		0xd4000001, // svc  #0
		0x7100441f, // cmp  w0, #17         SIGCHLD
		0x540000a0, // b.eq reap
		0x37ffff00, // tbnz w0, #31, wait
		0xaa1f03e0, // mov  x0, xzr
		0xd2800bc8, // mov  x8, #94         exit_group
		0xd4000001, // svc  #0
		0x92800000, // reap: mov x0, #-1
		0xaa1f03e1, // mov  x1, xzr
		0xb24003e2, // mov  x2, #1          WNOHANG
		0xaa1f03e3, // mov  x3, xzr
		0xd2802088, // mov  x8, #260        wait4
		0xd4000001, // svc  #0
		0x7100001f, // cmp  w0, #0
		0x54ffff2c, // b.gt reap
		0x17ffffec, // b    wait
	}
)

// pauseBinary returns the pause program for a GOARCH, as a static ELF executable.
func pauseBinary(arch string) ([]byte, error) {
	switch arch {
	case "amd64":
		return staticELF(elf.EM_X86_64, pauseAMD64)
	case "arm64":
		code, err := binary.Append(nil, binary.LittleEndian, pauseARM64)
		if err != nil {
			return nil, err
		}
		return staticELF(elf.EM_AARCH64, code)
	}
	return nil, fmt.Errorf("no pause program for %s", arch)
}

// staticELF wraps position-independent machine code in a minimal ELF executable with a single segment.
func staticELF(machine elf.Machine, code []byte) ([]byte, error) {
	const (
		baseAddress    = 0x400000
		fileHeaderSize = 64
		progHeaderSize = 56
		codeOffset     = fileHeaderSize + progHeaderSize
	)
	size := uint64(codeOffset + len(code))

	file, err := binary.Append(nil, binary.LittleEndian, elf.Header64{
		Ident:     [16]byte{0x7f, 'E', 'L', 'F', byte(elf.ELFCLASS64), byte(elf.ELFDATA2LSB), byte(elf.EV_CURRENT)},
		Type:      uint16(elf.ET_EXEC),
		Machine:   uint16(machine),
		Version:   uint32(elf.EV_CURRENT),
		Entry:     baseAddress + codeOffset,
		Phoff:     fileHeaderSize,
		Ehsize:    fileHeaderSize,
		Phentsize: progHeaderSize,
		Phnum:     1,
		Shentsize: 64,
	})
	if err == nil {
		file, err = binary.Append(file, binary.LittleEndian, elf.Prog64{
			Type:   uint32(elf.PT_LOAD),
			Flags:  uint32(elf.PF_R | elf.PF_X),
			Vaddr:  baseAddress,
			Paddr:  baseAddress,
			Filesz: size,
			Memsz:  size,
			Align:  0x10000, // 64 KiB, the largest page size
		})
	}
	return append(file, code...), err
}

// buildPauseImage builds a single-layer image that contains the pause program for this machine's architecture.
func buildPauseImage() (v1.Image, error) {
	program, err := pauseBinary(runtime.GOARCH)
	if err != nil {
		return nil, err
	}

	var files bytes.Buffer
	archive := tar.NewWriter(&files)
	err = archive.WriteHeader(&tar.Header{Name: "pause", Mode: 0o555, Size: int64(len(program))})
	if err == nil {
		_, err = archive.Write(program)
	}
	if err := errors.Join(err, archive.Close()); err != nil {
		return nil, err
	}

	layer := static.NewLayer(files.Bytes(), types.OCIUncompressedLayer)
	image, err := mutate.AppendLayers(empty.Image, layer)
	if err != nil {
		return nil, err
	}

	config, err := image.ConfigFile()
	if err != nil {
		return nil, err
	}

	config = config.DeepCopy()
	config.Architecture = runtime.GOARCH
	config.OS = "linux"
	config.Config = v1.Config{Entrypoint: []string{"/pause"}, User: fmt.Sprintf("%d:%[1]d", PauseUID)}
	return mutate.ConfigFile(image, config)
}

// PauseUID is the user and group ID that a sandbox runs as, unless its pod specifies others.
const PauseUID = 65535
