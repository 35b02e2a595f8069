//go:build linux

package nfnl

import (
	"iter"

	"golang.org/x/sys/unix"
)

// DecodeTable decodes the attributes of a table message. The other Decode functions do the same for their objects.
func DecodeTable(f Family, b []byte) Table {
	return Table{
		Family:  f,
		Name:    DecodeString(Attr(b, unix.NFTA_TABLE_NAME)),
		Comment: decodeComment(Attr(b, attrTableUserdata)),
		Dormant: DecodeU32(Attr(b, unix.NFTA_TABLE_FLAGS))&unix.NFT_TABLE_F_DORMANT != 0,
	}
}

// DecodeChain decodes a chain.
func DecodeChain(f Family, b []byte) Chain {
	ch := Chain{Family: f}
	for t, v := range Attrs(b) {
		switch t {
		case unix.NFTA_CHAIN_TABLE:
			ch.Table = DecodeString(v)
		case unix.NFTA_CHAIN_NAME:
			ch.Name = DecodeString(v)
		case unix.NFTA_CHAIN_TYPE:
			ch.Type = DecodeString(v)
		case unix.NFTA_CHAIN_POLICY:
			ch.PolicyDrop = VerdictCode(DecodeU32(v)) == Drop
		case unix.NFTA_CHAIN_HOOK:
			ch.Hook = Hook(DecodeU32(Attr(v, unix.NFTA_HOOK_HOOKNUM)))
			ch.Priority = int32(DecodeU32(Attr(v, unix.NFTA_HOOK_PRIORITY)))
		}
	}
	return ch
}

// DecodeRule decodes a rule. It copies the expressions.
func DecodeRule(f Family, b []byte) Rule {
	r := Rule{Family: f}
	for t, v := range Attrs(b) {
		switch t {
		case unix.NFTA_RULE_TABLE:
			r.Table = DecodeString(v)
		case unix.NFTA_RULE_CHAIN:
			r.Chain = DecodeString(v)
		case unix.NFTA_RULE_HANDLE:
			r.Handle = DecodeU64(v)
		case unix.NFTA_RULE_USERDATA:
			r.Comment = decodeComment(v)
		case unix.NFTA_RULE_EXPRESSIONS:
			for _, x := range Attrs(v) {
				data := Attr(x, unix.NFTA_EXPR_DATA)
				r.Exprs = append(r.Exprs, Expr{DecodeString(Attr(x, unix.NFTA_EXPR_NAME)), append([]byte(nil), data...)})
			}
		}
	}
	return r
}

// DecodeSet decodes a set.
func DecodeSet(f Family, b []byte) Set {
	s := Set{Family: f}
	for t, v := range Attrs(b) {
		switch t {
		case unix.NFTA_SET_TABLE:
			s.Table = DecodeString(v)
		case unix.NFTA_SET_NAME:
			s.Name = DecodeString(v)
		case unix.NFTA_SET_FLAGS:
			s.Flags = SetFlags(DecodeU32(v))
		case unix.NFTA_SET_KEY_TYPE:
			s.KeyType = Type(DecodeU32(v))
		case unix.NFTA_SET_KEY_LEN:
			s.KeyLen = DecodeU32(v)
		case unix.NFTA_SET_DATA_TYPE:
			s.DataType = Type(DecodeU32(v))
		case unix.NFTA_SET_DATA_LEN:
			s.DataLen = DecodeU32(v)
		case unix.NFTA_SET_DESC:
			// The description holds the maximum size and, for a concatenated key, the length of each field.
			s.Size = DecodeU32(Attr(v, unix.NFTA_SET_DESC_SIZE))
			i := 0
			for _, f := range Attrs(Attr(v, attrSetDescConcat)) {
				s.FieldLens[min(i, len(s.FieldLens)-1)] = DecodeU32(Attr(f, attrSetFieldLen))
				i++
			}
		case unix.NFTA_SET_TIMEOUT:
			s.DefaultTimeoutMS = DecodeU64(v)
		}
	}
	return s
}

// DecodeElements iterates over the elements in a message. They share its memory.
func DecodeElements(b []byte) iter.Seq[Element] {
	return func(yield func(Element) bool) {
		for _, x := range Attrs(Attr(b, unix.NFTA_SET_ELEM_LIST_ELEMENTS)) {
			if !yield(decodeElement(x)) {
				return
			}
		}
	}
}

func decodeElement(b []byte) (e Element) {
	for t, v := range Attrs(b) {
		switch t {
		case unix.NFTA_SET_ELEM_KEY:
			e.Key = Attr(v, unix.NFTA_DATA_VALUE)
		case attrSetElemKeyEnd:
			e.KeyEnd = Attr(v, unix.NFTA_DATA_VALUE)
		case unix.NFTA_SET_ELEM_DATA:
			e.Data, e.Verdict = DecodeData(v)
		case unix.NFTA_SET_ELEM_FLAGS:
			f := DecodeU32(v)
			e.CatchAll = f&flagElemCatchAll != 0
			e.IntervalEnd = f&unix.NFT_SET_ELEM_INTERVAL_END != 0
		case unix.NFTA_SET_ELEM_TIMEOUT:
			e.TimeoutMS = DecodeU64(v)
		case unix.NFTA_SET_ELEM_EXPIRATION:
			e.ExpiresMS = DecodeU64(v)
		case unix.NFTA_SET_ELEM_USERDATA:
			e.Comment = decodeComment(v)
		case unix.NFTA_SET_ELEM_EXPR:
			e.HasCounter = DecodeString(Attr(v, unix.NFTA_EXPR_NAME)) == "counter"
			e.Packets = DecodeU64(Attr(Attr(v, unix.NFTA_EXPR_DATA), unix.NFTA_COUNTER_PACKETS))
		}
	}
	return e
}

// DecodeData decodes a value or a verdict.
func DecodeData(b []byte) ([]byte, *Verdict) {
	if v := Attr(b, unix.NFTA_DATA_VERDICT); v != nil {
		return nil, &Verdict{
			Code:  VerdictCode(int32(DecodeU32(Attr(v, unix.NFTA_VERDICT_CODE)))),
			Chain: DecodeString(Attr(v, unix.NFTA_VERDICT_CHAIN)),
		}
	}
	return Attr(b, unix.NFTA_DATA_VALUE), nil
}
