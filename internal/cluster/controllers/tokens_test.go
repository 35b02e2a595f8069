package controllers_test

import (
	"context"
	"fmt"
	"testing"

	authenticationv1 "k8s.io/api/authentication/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/apiservertest"
)

func TestATokenInASecretWorksUntilItsAccountIsDeleted(t *testing.T) {
	_, client := start(t)
	accounts, secrets := client.CoreV1().ServiceAccounts("default"), client.CoreV1().Secrets("default")
	meta := metav1.ObjectMeta{Name: "robot", Annotations: map[string]string{corev1.ServiceAccountNameKey: "robot"}}
	_, err := accounts.Create(t.Context(), &corev1.ServiceAccount{ObjectMeta: meta}, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	_, err = secrets.Create(t.Context(), &corev1.Secret{ObjectMeta: meta, Type: corev1.SecretTypeServiceAccountToken},
		metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	var token string
	apiservertest.Eventually(t, func(ctx context.Context) string {
		s, err := secrets.Get(ctx, "robot", metav1.GetOptions{})
		if err != nil || len(s.Data["token"]) == 0 || len(s.Data["ca.crt"]) == 0 {
			return fmt.Sprintf("the Secret is not filled: %v", err)
		}
		token = string(s.Data["token"])
		return ""
	})
	user := func() string {
		review, err := client.AuthenticationV1().TokenReviews().Create(t.Context(),
			&authenticationv1.TokenReview{Spec: authenticationv1.TokenReviewSpec{Token: token}}, metav1.CreateOptions{})
		if err != nil {
			t.Fatal(err)
		}
		return review.Status.User.Username
	}
	if got := user(); got != "system:serviceaccount:default:robot" {
		t.Errorf("the token identifies %q", got)
	}

	if err := accounts.Delete(t.Context(), "robot", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	apiservertest.Eventually(t, func(ctx context.Context) string {
		if _, err := secrets.Get(ctx, "robot", metav1.GetOptions{}); !apierrors.IsNotFound(err) {
			return fmt.Sprintf("the Secret is still there: %v", err)
		}
		return ""
	})
	if got := user(); got != "" {
		t.Errorf("the token still identifies %q", got)
	}
}
