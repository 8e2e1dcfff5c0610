// driver BOOTSTRAP TOPIC MODE: the applications that proxy/libraries.rs describes.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/segmentio/kafka-go"
)

func main() {
	bootstrap, topic, mode := os.Args[1], os.Args[2], os.Args[3]
	if strings.HasPrefix(mode, "send") {
		produce(bootstrap, topic, mode)
	} else {
		consume(bootstrap, topic, mode)
	}
}

func produce(bootstrap, topic, mode string) {
	writer := kafka.Writer{Addr: kafka.TCP(bootstrap), Topic: topic, RequiredAcks: kafka.RequireAll, BatchSize: 1}
	if mode == "send-once" {
		// The library has no idempotence, so only giving up avoids a duplicate.
		writer.MaxAttempts = 1
	}
	for number := range 5 {
		order := kafka.Message{Value: fmt.Appendf(nil, "order-%d", number)}
		if err := writer.WriteMessages(context.Background(), order); err != nil {
			log.Print(err)
		}
	}
	check(writer.Close())
}

func consume(bootstrap, topic, mode string) {
	processed, err := os.OpenFile(os.Getenv("KAFKA_PROCESSED_FILE"), os.O_APPEND|os.O_WRONLY, 0)
	check(err)
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: []string{bootstrap}, Topic: topic, GroupID: topic, MaxWait: time.Second})
	next := reader.FetchMessage
	if mode == "commit-first" {
		// ReadMessage commits before it returns.
		next = reader.ReadMessage
	}

	for {
		record, err := next(context.Background())
		check(err)
		fmt.Println("shipped", string(record.Value))
		fmt.Fprintln(processed, record.Topic, record.Partition, record.Offset)
		check(reader.CommitMessages(context.Background(), record))
		if string(record.Value) == "order-4" {
			return
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
