//go:build linux

package nfnl

import (
	"encoding/binary"
	"fmt"
	"iter"
	"slices"

	"golang.org/x/sys/unix"
)

// maxElementListSize limits a message's list of elements, because an attribute can hold at most 64 KB.
const maxElementListSize = 60000

// MaxCommentLen is the maximum length of an element's comment in bytes. The kernel limits all user data to 256 bytes
// (NFT_USERDATA_MAXLEN).
const MaxCommentLen = 250

// Batch is a list of changes that is applied as one transaction. Conn.Commit returns the first error made while
// building the batch, so the code that builds it needs no error handling. Only one goroutine may use a Batch.
type Batch struct {
	buf               attrs
	messageCount      int // messages, without those that begin and end the batch
	lastMessageOffset int // where the last message starts in buf
	err               error
}

// NewBatch starts an empty batch.
func NewBatch() *Batch {
	b := new(Batch)
	b.Reset()
	return b
}

// Offsets in Batch.buf. It starts with a BATCH_BEGIN message, whose only attribute is the expected generation.
const (
	generationOffset   = headerLen + 4
	firstMessageOffset = generationOffset + 4
)

// Reset empties the batch but keeps its memory.
func (b *Batch) Reset() {
	*b = Batch{buf: b.buf[:0]}
	b.buf.add(encodeMessage(unix.NFNL_MSG_BATCH_BEGIN, 0, 0, 0, u32(unix.NFNL_BATCH_GENID, 0)))
}

// ExpectGeneration makes the kernel refuse the batch, with ErrGenerationMismatch, if the ruleset is at another
// generation. This detects changes by other programs. 0 accepts any generation.
func (b *Batch) ExpectGeneration(id uint32) { binary.BigEndian.PutUint32(b.buf[generationOffset:], id) }

// ExpectedGeneration returns the value set by ExpectGeneration, for fakes of the kernel.
func (b *Batch) ExpectedGeneration() uint32 { return binary.BigEndian.Uint32(b.buf[generationOffset:]) }

// Len returns the number of messages.
func (b *Batch) Len() int { return b.messageCount }

// Err returns the first error made while building the batch.
func (b *Batch) Err() error { return b.err }

// Messages iterates over the messages of the batch, for fakes of the kernel.
func (b *Batch) Messages() iter.Seq[Message] { return decodeMessages(b.buf[firstMessageOffset:]) }

func (b *Batch) recordErrorf(format string, a ...any) {
	if b.err == nil {
		b.err = fmt.Errorf("build a batch for nf_tables: "+format, a...)
	}
}

// addMessage appends a message. names holds the table's name, optionally followed by that of a chain or set. Messages
// are numbered from 1, because BATCH_BEGIN has sequence number 0.
func (b *Batch) addMessage(op, flags uint16, f Family, names []string, body ...attrs) {
	b.messageCount++
	b.lastMessageOffset = len(b.buf)
	b.buf.add(encodeMessage(nftablesSubsystem|op, flags, uint32(b.messageCount), f, nil))
	for i, name := range names {
		if name == "" || len(name) > 127 { // the kernel allows 255 bytes, but the nft tool only 127
			b.recordErrorf("bad name %q", name)
		}
		b.buf.add(stringAttr(nameAttrType(op, i), name))
	}
	b.buf.add(body...)
	b.finishMessage()
}

// finishMessage writes the length of the last message.
func (b *Batch) finishMessage() {
	binary.NativeEndian.PutUint32(b.buf[b.lastMessageOffset:], uint32(len(b.buf)-b.lastMessageOffset))
}

// nameAttrType returns the attribute type that holds a name in a message: the table's name for i = 0, and the chain's
// or set's name for i = 1.
func nameAttrType(op uint16, i int) uint16 {
	if i == 1 && (op == unix.NFT_MSG_NEWCHAIN || op == unix.NFT_MSG_DELCHAIN) {
		return unix.NFTA_CHAIN_NAME
	}
	return uint16(i + 1)
}

// AddTable creates a table. An existing table stays as it is.
func (b *Batch) AddTable(t Table) {
	var flags attrs
	if t.Owned {
		const flagOwner uint32 = 2 // NFT_TABLE_F_OWNER
		flags = u32(unix.NFTA_TABLE_FLAGS, flagOwner)
	}
	b.addMessage(unix.NFT_MSG_NEWTABLE, unix.NLM_F_CREATE, t.Family, []string{t.Name},
		commentAttr(attrTableUserdata, t.Comment), flags)
}

// DeleteTable deletes a table with all its contents. The table must exist.
func (b *Batch) DeleteTable(f Family, name string) {
	b.addMessage(unix.NFT_MSG_DELTABLE, 0, f, []string{name})
}

// AddChain creates a chain. An existing chain stays as it is.
func (b *Batch) AddChain(c Chain) {
	var base, device attrs
	if c.Device != "" {
		device = stringAttr(unix.NFTA_HOOK_DEV, c.Device)
	}
	if c.Type != "" {
		base = slices.Concat(nested(unix.NFTA_CHAIN_HOOK, u32(unix.NFTA_HOOK_HOOKNUM, c.Hook),
			u32(unix.NFTA_HOOK_PRIORITY, c.Priority), device), stringAttr(unix.NFTA_CHAIN_TYPE, c.Type))
	}
	b.addMessage(unix.NFT_MSG_NEWCHAIN, unix.NLM_F_CREATE, c.Family, []string{c.Table, c.Name}, base)
}

// DeleteChain deletes an empty chain to which no rule or element leads.
func (b *Batch) DeleteChain(f Family, table, chain string) {
	b.addMessage(unix.NFT_MSG_DELCHAIN, 0, f, []string{table, chain})
}

// FlushChain deletes all rules of a chain.
func (b *Batch) FlushChain(f Family, table, chain string) {
	b.addMessage(unix.NFT_MSG_DELRULE, 0, f, []string{table, chain})
}

// AddRule appends a rule to its chain.
func (b *Batch) AddRule(r Rule) { b.addRule(r, unix.NLM_F_APPEND) }

// InsertRule inserts a rule at the start of its chain.
func (b *Batch) InsertRule(r Rule) { b.addRule(r, 0) }

// AddRuleAfter inserts r after previous. previous must have been read from the kernel, so that it has a handle.
func (b *Batch) AddRuleAfter(r, previous Rule) {
	b.addRule(r, unix.NLM_F_APPEND, u64(unix.NFTA_RULE_POSITION, previous.Handle))
}

// addRule adds a rule. position is NLM_F_APPEND or 0, and more holds further attributes.
func (b *Batch) addRule(r Rule, position uint16, more ...attrs) {
	if len(r.Comment) > 128 {
		b.recordErrorf("rule comment of %d bytes, 128 are allowed", len(r.Comment))
	}

	var exprs attrs
	for _, e := range r.Exprs {
		exprs.add(nested(unix.NFTA_LIST_ELEM, stringAttr(unix.NFTA_EXPR_NAME, e.Name), nested(unix.NFTA_EXPR_DATA, e.Data)))
	}

	if r.Protocol != 0 { // the iptables matches for TCP and UDP need to know the rule's protocol
		more = append(more, nested(unix.NFTA_RULE_COMPAT, u32(unix.NFTA_RULE_COMPAT_PROTO, uint32(r.Protocol)),
			u32(unix.NFTA_RULE_COMPAT_FLAGS, 0)))
	}

	b.addMessage(unix.NFT_MSG_NEWRULE, unix.NLM_F_CREATE|position, r.Family, []string{r.Table, r.Chain},
		nested(unix.NFTA_RULE_EXPRESSIONS, exprs), commentAttr(unix.NFTA_RULE_USERDATA, r.Comment), slices.Concat(more...))
}

// DeleteRule deletes the rule that has the handle r.Handle.
func (b *Batch) DeleteRule(r Rule) {
	if r.Handle == 0 {
		b.recordErrorf("delete rule of chain %s without a handle", r.Chain)
	}
	b.addMessage(unix.NFT_MSG_DELRULE, 0, r.Family, []string{r.Table, r.Chain}, u64(unix.NFTA_RULE_HANDLE, r.Handle))
}

// AddSet creates a set. An existing set must have the same key, data and flags.
func (b *Batch) AddSet(s Set) {
	// Encode the optional attributes first. Those that stay nil add nothing to the message.
	var data, desc, timeout attrs
	if s.Flags&Map != 0 {
		data.add(u32(unix.NFTA_SET_DATA_TYPE, s.DataType), u32(unix.NFTA_SET_DATA_LEN, s.DataLen))
	}
	if s.Size > 0 {
		desc.add(u32(unix.NFTA_SET_DESC_SIZE, s.Size))
	}

	// A set with a range for each key field must tell the kernel how long the fields are.
	if s.Flags&Concatenated != 0 {
		var fields attrs
		for _, n := range s.FieldLens {
			if n > 0 {
				fields.add(nested(unix.NFTA_LIST_ELEM, u32(attrSetFieldLen, n)))
			}
		}
		desc.add(nested(attrSetDescConcat, fields))
	}

	if desc != nil {
		desc = nested(unix.NFTA_SET_DESC, desc)
	}
	if s.DefaultTimeoutMS > 0 {
		timeout = u64(unix.NFTA_SET_TIMEOUT, s.DefaultTimeoutMS)
	}

	b.addMessage(unix.NFT_MSG_NEWSET, unix.NLM_F_CREATE, s.Family, []string{s.Table, s.Name},
		u32(unix.NFTA_SET_FLAGS, s.Flags),
		u32(unix.NFTA_SET_KEY_TYPE, s.KeyType), u32(unix.NFTA_SET_KEY_LEN, s.KeyLen), data, desc,
		u32(unix.NFTA_SET_ID, b.messageCount+1), timeout, attr(unix.NFTA_SET_USERDATA, encodeByteOrderHints(s)))
}

// encodeByteOrderHints tells nft the byte order of keys and data. Without it, nft prints numbers with swapped bytes.
func encodeByteOrderHints(s Set) []byte {
	order := func(t Type) uint32 {
		if t == TypeMark || t == TypeIfName {
			return 1 // the machine's byte order
		}
		return 2 // big endian
	}
	// Each entry of the user data is a type (0 for the key, 1 for the data), the length 4, and the byte order.
	u := binary.NativeEndian.AppendUint32([]byte{0, 4}, order(s.KeyType))
	return binary.NativeEndian.AppendUint32(append(u, 1, 4), order(s.DataType))
}

// FlushSet deletes all elements of a set.
//
// If the batch then adds a catch-all element, it must delete the old catch-all element before the flush. Otherwise,
// Linux before 6.5, 6.1.47 and 5.15.128 silently drops the new one too.
func (b *Batch) FlushSet(f Family, table, set string) {
	b.addMessage(unix.NFT_MSG_DELSETELEM, 0, f, []string{table, set})
}

// AddElements adds elements to a set. An identical element may already exist. An element with the same key but other
// data is an error (EEXIST): to replace one, delete it first in the same batch.
func (b *Batch) AddElements(f Family, table, set string, es ...Element) {
	b.AddElementsSeq(f, table, set, slices.Values(es))
}

// DeleteElements deletes elements by their keys. They must exist.
func (b *Batch) DeleteElements(f Family, table, set string, es ...Element) {
	b.DeleteElementsSeq(f, table, set, slices.Values(es))
}

// AddElementsSeq is like AddElements. It does not retain an element, so the iterator may reuse its memory.
func (b *Batch) AddElementsSeq(f Family, table, set string, es iter.Seq[Element]) {
	b.addElementMessages(unix.NFT_MSG_NEWSETELEM, unix.NLM_F_CREATE, f, table, set, es)
}

// DeleteElementsSeq is like DeleteElements. It does not retain an element, so the iterator may reuse its memory.
func (b *Batch) DeleteElementsSeq(f Family, table, set string, es iter.Seq[Element]) {
	b.addElementMessages(unix.NFT_MSG_DELSETELEM, 0, f, table, set, es)
}

// addElementMessages adds or deletes elements. It splits them over as many messages as maxElementListSize requires.
func (b *Batch) addElementMessages(op, flags uint16, f Family, table, set string, es iter.Seq[Element]) {
	list := 0 // where the list in the current message starts; 0: a new message is needed
	for e := range es {
		switch {
		case len(e.Key) == 0 && !e.CatchAll:
			b.recordErrorf("element without a key")
		case len(e.Comment) > MaxCommentLen:
			b.recordErrorf("element comment of %d bytes, %d are allowed", len(e.Comment), MaxCommentLen)
		}

		if list == 0 {
			b.addMessage(op, flags, f, []string{table, set})
			list = b.buf.beginNested(unix.NFTA_SET_ELEM_LIST_ELEMENTS)
		}

		// Update the lengths of the list and the message after every element, because any element may be the last.
		b.buf.appendElement(&e, op == unix.NFT_MSG_NEWSETELEM)
		b.buf.endNested(list)
		b.finishMessage()
		if len(b.buf)-list > maxElementListSize {
			list = 0
		}
	}
}

// appendElement appends a set element. A deletion needs only the key, so withData is false for it.
func (a *attrs) appendElement(e *Element, withData bool) {
	x := a.beginNested(unix.NFTA_LIST_ELEM)
	switch {
	case e.CatchAll:
		a.add(u32(unix.NFTA_SET_ELEM_FLAGS, flagElemCatchAll))
	case e.IntervalEnd:
		a.add(u32(unix.NFTA_SET_ELEM_FLAGS, unix.NFT_SET_ELEM_INTERVAL_END))
	}

	if !e.CatchAll {
		a.appendData(unix.NFTA_SET_ELEM_KEY, e.Key)
	}
	if e.KeyEnd != nil {
		a.appendData(attrSetElemKeyEnd, e.KeyEnd)
	}
	if withData {
		a.appendElementData(e)
	}
	a.endNested(x)
}

func (a *attrs) appendElementData(e *Element) {
	if e.Verdict != nil {
		a.add(verdictAttr(unix.NFTA_SET_ELEM_DATA, *e.Verdict))
	} else if len(e.Data) > 0 {
		a.appendData(unix.NFTA_SET_ELEM_DATA, e.Data)
	}

	if e.TimeoutMS > 0 {
		a.add(u64(unix.NFTA_SET_ELEM_TIMEOUT, e.TimeoutMS))
	}

	if e.HasCounter {
		// Give each element its own counter, instead of declaring one on the set. Until Linux 6.10, the kernel copies a set's
		// counter with non-blocking allocations, which fail if many elements are added at once.
		a.add(nested(unix.NFTA_SET_ELEM_EXPR, stringAttr(unix.NFTA_EXPR_NAME, "counter")))
	}
	a.add(commentAttr(unix.NFTA_SET_ELEM_USERDATA, e.Comment))
}

// wireBytes returns the bytes to send, ending with BATCH_END, and asks the kernel to acknowledge the last message. The
// batch can still be extended or sent again afterwards.
func (b *Batch) wireBytes() []byte {
	flags := binary.NativeEndian.Uint16(b.buf[b.lastMessageOffset+6:]) // nlmsg_flags of the last message
	binary.NativeEndian.PutUint16(b.buf[b.lastMessageOffset+6:], flags|unix.NLM_F_ACK)
	size := len(b.buf)
	b.buf.add(encodeMessage(unix.NFNL_MSG_BATCH_END, 0, uint32(b.messageCount), 0, nil))
	out := b.buf
	b.buf = b.buf[:size]
	return out
}

// Constants that are missing in golang.org/x/sys.
const (
	attrTableUserdata = 6  // NFTA_TABLE_USERDATA
	flagElemCatchAll  = 2  // NFT_SET_ELEM_CATCHALL
	attrSetDescConcat = 2  // NFTA_SET_DESC_CONCAT
	attrSetFieldLen   = 1  // NFTA_SET_FIELD_LEN
	attrSetCount      = 20 // NFTA_SET_COUNT
	attrSetElemKeyEnd = 10 // NFTA_SET_ELEM_KEY_END
)
