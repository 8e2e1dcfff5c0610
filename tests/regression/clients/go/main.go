// driver CA CASE..., as security/foreign.rs describes.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func main() {
	ca, err := os.ReadFile(os.Args[1])
	if err != nil {
		panic(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	for _, text := range os.Args[2:] {
		fields := strings.Split(text, ",")
		login, topic := scram.Auth{User: fields[2], Pass: fields[3]}, fields[4]
		mechanism := login.AsSha256Mechanism()
		if fields[1] == "SCRAM-SHA-512" {
			mechanism = login.AsSha512Mechanism()
		}
		options := []kgo.Opt{kgo.SeedBrokers(fields[0]), kgo.DialTLSConfig(&tls.Config{RootCAs: roots}), kgo.SASL(mechanism)}
		produced := outcome(produce, text, append(options, kgo.DefaultProduceTopic(topic)))
		consumed := outcome(consume, text, append(options, kgo.ConsumerGroup("readers"), kgo.ConsumeTopics(topic)))
		fmt.Println(produced, consumed)
	}
}

func produce(ctx context.Context, client *kgo.Client, value string) error {
	return client.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr()
}

func consume(ctx context.Context, client *kgo.Client, value string) error {
	fetches := client.PollFetches(ctx)
	if err := fetches.Err(); err != nil {
		return err
	}
	if records := fetches.Records(); len(records) != 1 || string(records[0].Value) != value {
		return errors.New("received other records than were sent")
	}
	return client.CommitUncommittedOffsets(ctx)
}

func outcome(action func(context.Context, *kgo.Client, string) error, value string, options []kgo.Opt) string {
	client, err := kgo.NewClient(options...)
	if err != nil {
		panic(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	// The client repeats a failed login for as long as it has a record or a subscription; Ping reports it.
	if err = client.Ping(ctx); err == nil {
		err = action(ctx, client, value)
	}
	var refusal *kerr.Error
	switch {
	case err == nil:
		return "ok"
	case errors.As(err, &refusal):
		return refusal.Message
	default:
		return err.Error()
	}
}
