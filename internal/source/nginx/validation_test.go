package nginx

import "testing"

// This also compiles every pattern, which the start of a program does not.
func TestEveryValidationRefusesSomething(t *testing.T) {
	for _, v := range validationRules {
		if v.accepts("A;\nB") {
			t.Errorf("%s: a value with a semicolon and two lines is accepted", v.annotationNames)
		}
	}
}
