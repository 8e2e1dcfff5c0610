// Reads partition 0 with kafka-go until it sees the record before the end offset, as an application that loads a table
// does, and prints the offset of each record.
//
// Usage: driver BOOTSTRAP TOPIC MAX_BYTES
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/segmentio/kafka-go"
)

func main() {
	maxBytes, err := strconv.Atoi(os.Args[3])
	if err != nil {
		log.Fatal(err)
	}

	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers:  []string{os.Args[1]},
		Topic:    os.Args[2],
		MaxBytes: maxBytes,
	})
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	for {
		message, err := reader.ReadMessage(ctx)
		if err != nil {
			log.Fatalf("the record before the end offset did not come: %v", err)
		}

		fmt.Println(message.Offset)
		if message.Offset == message.HighWaterMark-1 {
			return
		}
	}
}
