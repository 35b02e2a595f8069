//go:build linux

package nfnl

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"golang.org/x/sys/unix"
)

// ErrUnknownOutcome means that the kernel's response to a batch was lost, so the batch may have been applied. The
// caller must read the current state.
var ErrUnknownOutcome = errors.New("the kernel's answer was lost, so the batch may or may not have been applied")

// ErrGenerationMismatch is the Errno of an Error if the ruleset no longer has the generation that was given to
// Batch.ExpectGeneration.
const ErrGenerationMismatch = unix.ERESTART

// Error means that the kernel refused a batch. Nothing in the batch was applied. It unwraps to the error number.
type Error struct {
	Errno         unix.Errno
	MessageIndex  int    // position of the first failed message; -1 if the batch failed as a whole
	Message       string // the operation of that message, such as "add elements to minato svc"
	Reason        string // the kernel's explanation, if there is one
	OtherFailures int    // number of other messages that failed
}

func (e *Error) Error() string {
	s := fmt.Sprintf("nf_tables: %s: %s", e.Message, e.Errno)
	if e.Reason != "" {
		s += ": " + e.Reason
	}
	if e.OtherFailures > 0 {
		s += fmt.Sprintf(" (and %d more)", e.OtherFailures)
	}
	return s
}

func (e *Error) Unwrap() error { return e.Errno }

// IsUnsupported reports whether an error means that the kernel lacks a feature, for example because its module is
// missing.
func IsUnsupported(err error) bool {
	errno, _ := errors.AsType[unix.Errno](err)
	_, isFileError := errors.AsType[*fs.PathError](err)
	unsupported := []unix.Errno{unix.ENOENT, unix.ENODEV, unix.EOPNOTSUPP, unix.EPROTONOSUPPORT, unix.EAFNOSUPPORT}
	return !isFileError && slices.Contains(unsupported, errno)
}

// newError decodes the kernel's error response m to batch b, and describes the message that failed.
func newError(m Message, b *Batch) *Error {
	// messages count from 1; 0 is the batch itself
	e := &Error{Errno: m.errno, MessageIndex: int(m.seq) - 1, Message: "commit"}
	i := 0
	for failed := range b.Messages() {
		if i == e.MessageIndex {
			e.Message = describeMessage(failed)
		}
		i++
	}
	if m.Flags&unix.NLM_F_ACK_TLVS != 0 && len(m.Body) > unix.NLMSG_HDRLEN {
		e.Reason = DecodeString(Attr(m.Body[unix.NLMSG_HDRLEN:], unix.NLMSGERR_ATTR_MSG))
	}
	return e
}

var operationNames = map[uint16]string{
	unix.NFT_MSG_NEWTABLE:   "add table",
	unix.NFT_MSG_DELTABLE:   "delete table",
	unix.NFT_MSG_NEWCHAIN:   "add chain",
	unix.NFT_MSG_DELCHAIN:   "delete chain",
	unix.NFT_MSG_NEWRULE:    "add rule to",
	unix.NFT_MSG_DELRULE:    "delete rule of",
	unix.NFT_MSG_NEWSET:     "add set",
	unix.NFT_MSG_NEWSETELEM: "add elements to",
	unix.NFT_MSG_DELSETELEM: "delete elements of",
}

func describeMessage(m Message) string {
	s := fmt.Sprintf("%s %s", operationNames[m.Op], m.Family)
	for i := range 2 { // the names of the table and of the object in it
		if name := Attr(m.Body, nameAttrType(m.Op, i)); name != nil {
			s += " " + DecodeString(name)
		}
	}
	return s
}
