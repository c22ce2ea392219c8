"""The TPC-C order-processing benchmark (specification revision 5.11), without keying and think times."""
