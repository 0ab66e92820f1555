// ESLint's recommended rules, for a script of Node.
'use strict';

const { configs } = require('@eslint/js');

module.exports = [
  configs.recommended,
  { languageOptions: { sourceType: 'commonjs', globals: { process: 'readonly' } } },
];
