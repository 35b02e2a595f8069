package nginx

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/text/nginxconf"
)

// maxPairs is nginx's limit for sub_filter in one block.
const maxPairs = 255

// substitution compiles sub_filter and its options.
func (c *compiler) substitution(s *model.Snippet, d nginxconf.Directive) error {
	sub := *cmp.Or(s.SubFilter, new(model.SubFilter))
	on := slices.Equal(d.Args, []string{"on"})
	switch {
	case d.Name == "sub_filter" && len(d.Args) == 2 && d.Args[0] != "" && len(d.Args[0]) <= model.MaxSubFilterLength &&
		len(sub.Pairs) < maxPairs:
		from, fromErr := c.r.parse(d.Args[0])
		to, toErr := c.r.parse(d.Args[1])
		if err := cmp.Or(fromErr, toErr); err != nil {
			return err
		}
		sub.Pairs = append(sub.Pairs, model.SubFilterPair{From: from, To: to})
	case d.Name == "sub_filter_types" && len(d.Args) > 0:
		sub.Types = append(append(sub.Types, "text/html"), strings.Fields(strings.ToLower(strings.Join(d.Args, " ")))...)
	case d.Name == "sub_filter_once" && (on || isOff(d)):
		sub.Once = &on
	case d.Name == "sub_filter_last_modified" && (on || isOff(d)):
		sub.LastModified = &on
	default:
		return errArguments
	}

	s.SubFilter = &sub
	return nil
}
