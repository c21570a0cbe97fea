# Purpose: send a mail to aiosmtpd, and verify a webhook with the standardwebhooks package
# Minutes: 1
# When: after changes to webhook signatures or email in server/notifier

NOTIFY_PACKAGES ?= $(CACHE)/notify-aiosmtpd-1.4.6-standardwebhooks-1.4.2

run: programs
	test -d $(NOTIFY_PACKAGES)/standardwebhooks || python3 -m pip install --quiet --target $(NOTIFY_PACKAGES) aiosmtpd==1.4.6 standardwebhooks==1.4.2
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_NOTIFY=$(NOTIFY_PACKAGES) go test -count=1 -v -exec $(CURDIR)/test/isolate -run 'Aiosmtpd|StandardWebhooks' ./test/e2e/notify
