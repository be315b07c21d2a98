package main

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func franz(l *login) (func() error, error) {
	var mechanism sasl.Mechanism
	switch l.mechanism {
	case "SCRAM-SHA-256":
		mechanism = scram.Auth{User: l.user, Pass: l.password}.AsSha256Mechanism()
	case "SCRAM-SHA-512":
		mechanism = scram.Auth{User: l.user, Pass: l.password}.AsSha512Mechanism()
	case "PLAIN":
		mechanism = plain.Auth{User: l.user, Pass: l.password}.AsMechanism()
	case "OAUTHBEARER":
		mechanism = oauth.Oauth(func(context.Context) (oauth.Auth, error) { return oauth.Auth{Token: l.token()}, nil })
	}
	options := []kgo.Opt{
		kgo.SeedBrokers(l.brokers...), kgo.DialTLSConfig(l.tls), kgo.DefaultProduceTopic(l.topic),
		kgo.AllowAutoTopicCreation(), kgo.RecordDeliveryTimeout(20 * time.Second),
	}
	if mechanism != nil {
		options = append(options, kgo.SASL(mechanism))
	}
	client, err := kgo.NewClient(options...)
	return func() error {
		return client.ProduceSync(context.Background(), kgo.StringRecord("x")).FirstErr()
	}, err
}
