package main

import (
	"github.com/IBM/sarama"
	"github.com/xdg-go/scram"
)

// conversation is the SCRAM that sarama leaves to its users.
type conversation struct {
	hash scram.HashGeneratorFcn
	*scram.ClientConversation
}

func (c *conversation) Begin(user, password, authzID string) error {
	client, err := c.hash.NewClient(user, password, authzID)
	if err == nil {
		c.ClientConversation = client.NewConversation()
	}
	return err
}

func (l *login) Token() (*sarama.AccessToken, error) {
	return &sarama.AccessToken{Token: l.token()}, nil
}

func saramas(l *login) (func() error, error) {
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	config.Producer.Idempotent, config.Producer.RequiredAcks, config.Net.MaxOpenRequests = true, sarama.WaitForAll, 1
	config.Net.TLS.Enable, config.Net.TLS.Config = true, l.tls
	if l.mechanism != "certificate" {
		sasl := &config.Net.SASL
		sasl.Enable, sasl.Mechanism, sasl.User, sasl.Password = true, sarama.SASLMechanism(l.mechanism), l.user, l.password
		sasl.TokenProvider = l
		hash := scram.SHA256
		if l.mechanism == sarama.SASLTypeSCRAMSHA512 {
			hash = scram.SHA512
		}
		sasl.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &conversation{hash: hash} }
	}
	producer, err := sarama.NewSyncProducer(l.brokers, config)
	return func() error {
		_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: l.topic, Value: sarama.StringEncoder("x")})
		return err
	}, err
}
