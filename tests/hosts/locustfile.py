"""The bank workload, at a rate that leaves one machine enough CPU time to be six hosts."""

from locust import constant

from loadtest import locustfile


class PacedUser(locustfile.BankUser):
    wait_time = constant(0.5)
