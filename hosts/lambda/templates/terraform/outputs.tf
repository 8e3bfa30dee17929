output "url" {
  description = "Base URL of the HTTP API (see docs/reference/http-api.md)."
  value       = aws_lambda_function_url.replica.function_url
}

output "function_name" {
  description = "Function name. Pass it to `dayfly keep` as lambda:NAME@REGION=N."
  value       = aws_lambda_function.replica.function_name
}
