package loglimit

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func TestLogger_LaterFieldReplacesEarlier(t *testing.T) {
	t.Parallel()

	to, written := observer.New(zap.InfoLevel)
	service, owner := zap.String("service", "shop"), zap.String("owner", "alice")
	billing, audit := zap.String("group", "billing"), zap.String("group", "audit")
	log := New(zap.New(to).With(service)).With(billing, owner)

	// The field is in a line, or in a derived logger.
	log.Info("line", audit)
	log.With(audit).Info("derived")
	Off(log).Error("without limits", audit)
	WithFlags(log, []string{"--dev"}).Warn("with flags", audit)

	require.Equal(t, 4, written.Len())
	for _, line := range written.TakeAll() {
		require.Equal(t, []zap.Field{service, owner, audit}, line.Context, line.Message)
	}

	// Other lines keep the logger's field.
	log.Info("other")
	require.Equal(t, []zap.Field{service, billing, owner}, written.All()[0].Context)
}

func TestLogger_FieldInNamespaceReplacesNothing(t *testing.T) {
	t.Parallel()

	to, written := observer.New(zap.InfoLevel)
	billing, user, admins := zap.String("group", "billing"), zap.Namespace("user"), zap.String("group", "admins")
	log := New(zap.New(to)).With(billing)

	log.Info("line", user, admins)
	log.With(user).Info("derived", admins)

	require.Equal(t, 2, written.Len())
	for _, line := range written.All() {
		require.Equal(t, []zap.Field{billing, user, admins}, line.Context, line.Message)
	}
}
