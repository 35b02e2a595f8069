// Package walkthrough has only tests: the steps of five articles about Services, done as their readers do them, on real
// containers and with the real kubectl. A step is named as in "A2": article A, step 2. examples/README.md names the
// articles and their authors.
//
// Every step runs on the YAML of the directory examples. Where the articles are at hand ($MINATO_ARTICLES) it also runs
// on theirs, and with the very commands that they type. With make, IP_FAMILY=dual has every instance be one of both IP
// families, in which nothing of the articles may differ. With ipv6 there is no IPv4 in any: a test whose addresses are
// the subject, or the article's, is skipped and says so.
//
// `make test-cluster` does articles C, D and E on a cluster of upstream's programs, with minato-agent.
package walkthrough
