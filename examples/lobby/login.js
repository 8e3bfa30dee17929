// Login and logout with OpenID Connect. A login stores the provider's ID token in the session.

import { promisify } from "node:util";
import { Router } from "express";
import * as oidc from "openid-client";

/**
 * @param {{issuer: string, clientId: string, origin: string}} settings
 * @returns {Promise<Router>}
 */
export async function loginRoutes({ issuer, clientId, origin }) {
  const execute = new URL(issuer).hostname === "127.0.0.1" ? [oidc.allowInsecureRequests] : [];
  const provider = await oidc.discovery(new URL(issuer), clientId, undefined, oidc.None(), { execute });
  const routes = Router();

  routes.get("/login", async (request, response) => {
    const login = { pkceCodeVerifier: oidc.randomPKCECodeVerifier(), expectedState: oidc.randomState() };
    const url = oidc.buildAuthorizationUrl(provider, {
      redirect_uri: `${origin}/callback`,
      scope: "openid",
      state: login.expectedState,
      code_challenge: await oidc.calculatePKCECodeChallenge(login.pkceCodeVerifier),
      code_challenge_method: "S256",
    });
    await startSession(request, { login });
    response.redirect(url.href);
  });

  routes.get("/callback", async (request, response) => {
    if (!request.session.login) return response.redirect("/");
    const tokens = await oidc.authorizationCodeGrant(provider, new URL(request.url, origin), request.session.login);
    const { sub, exp } = tokens.claims();
    await startSession(request, { user: { name: sub, token: tokens.id_token, expiresAt: exp * 1000 } });
    response.redirect("/");
  });

  routes.post("/logout", (request, response, next) => {
    request.session.destroy((error) => (error ? next(error) : response.redirect(303, "/")));
  });
  return routes;
}

/**
 * Uses a new session id, to prevent session fixation.
 * @param {import("express").Request} request
 * @param {object} data
 */
async function startSession(request, data) {
  await promisify((done) => request.session.regenerate(done))();
  Object.assign(request.session, data);
}
